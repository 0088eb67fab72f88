use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use tokio::net::TcpStream;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the body of `response`, which has arrived before the request is sent.
fn body_of(response: &'static str) -> Result<String, Error> {
    block_on(TIMEOUT, async {
        let mut connection = Connection::new(tokio::io::join(response.as_bytes(), tokio::io::sink())).await?;
        connection.send(get_once("host", "/"), String::new()).await?.text(20).await
    })
}

#[test]
fn a_response_ends_where_its_head_says() {
    for (response, body) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nabnext", "ab"),
        ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 Done\r\n\r\nnext", ""),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n1;x\r\na\r\nA\r\n0123456789\r\n0\r\nX: y\r\n\r\nnext",
            "a0123456789",
        ),
        ("HTTP/1.0 200 OK\nno field\nContent-Length : 2\n\nabnext", "ab"),
        ("HTTP/1.1 200 OK\r\n\r\nab", "ab"),
    ] {
        assert_eq!(body_of(response).unwrap(), body, "{response}");
    }
}

#[test]
fn a_response_that_is_cut_short_malformed_or_too_long_is_an_error() {
    for response in [
        "",
        "HTTP/1.1 200 OK\r\nContent-Length: 99999999999999\r\n\r\nab",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
    ] {
        assert_matches!(body_of(response), Err(Error::Closed(_)), "{response}");
    }
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nno size\r\n",
        "* 200 mail\r\n\r\n",
    ] {
        assert_matches!(body_of(response), Err(Error::InvalidResponse(_)), "{response}");
    }
    assert_matches!(body_of("HTTP/1.1 200 OK\r\n\r\n123456789012345678901"), Err(Error::TooLong(20)));
}

#[test]
fn endless_interim_responses_end_at_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        while stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").is_ok() {}
    });
    let status = block_on(Duration::from_millis(200), async {
        let mut connection = Connection::new(TcpStream::connect(address).await?).await?;
        Ok(connection.send(get_once("host", "/"), String::new()).await?.status())
    });
    assert_matches!(status, Err(Error::Timeout));
}

/// Answers three requests on one connection, each with its own head, and then closes the connection.
fn echo_heads(listener: &TcpListener) {
    let (stream, _) = listener.accept().unwrap();
    let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
    for _ in 0..3 {
        let head = lines.by_ref().take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("|");
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{head}", head.len());
        (&stream).write_all(response.as_bytes()).unwrap();
    }
}

#[test]
fn many_threads_each_reuse_a_connection_until_the_server_closes_it() {
    let client = |address| {
        let connect = async { Connection::new(TcpStream::connect(address).await?).await };
        let mut connection = block_on(TIMEOUT, connect).unwrap();
        let mut ask = || {
            let request = request("GET", "host", "/a?b#fragment").header("if-match", "7");
            block_on(TIMEOUT, async { connection.send(request, String::new()).await?.text(100).await })
        };
        for _ in 0..3 {
            assert_eq!(ask().unwrap(), "GET /a?b HTTP/1.1|Host: host|If-Match: 7");
        }
        assert_matches!(ask(), Err(Error::Closed(_)));
    };
    std::thread::scope(|scope| {
        for _ in 0..32 {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            scope.spawn(move || echo_heads(&listener));
            scope.spawn(move || client(address));
        }
    });
}
