//! Ansible's filters and tests for single values, and what all filters share.

#![expect(clippy::needless_pass_by_value, reason = "the engine passes these arguments by value")]

use std::borrow::Cow;
use std::cmp::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value};

/// Returns the error of an operation that cannot be done.
pub(super) fn invalid(why: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::InvalidOperation, why)
}

/// Fails with the name of the first undefined value.
pub(super) fn require_all(state: &mut State<'_, '_>, values: &[Value]) -> Result<(), Error> {
    values
        .iter()
        .filter(|value| value.is_undefined())
        .try_for_each(|value| state.format(value.clone()).map(drop))
}

/// Wraps a function so that an undefined argument is an error.
fn strict(
    function: Value,
) -> impl Fn(&mut State<'_, '_>, Rest<ValueOrKwargs>) -> Result<Value, Error> + Send + Sync + 'static {
    move |state, args| {
        let args = args.into_values();
        require_all(state, &args)?;
        function.call(state, &args)
    }
}

/// Adds filters that refuse undefined arguments.
pub(super) fn add_filters<const N: usize>(to: &mut Environment<'static>, all: [(&'static str, Value); N]) {
    all.into_iter().for_each(|(name, function)| to.add_filter(name, strict(function)));
}

/// Adds tests that refuse undefined arguments.
pub(super) fn add_tests<const N: usize>(to: &mut Environment<'static>, all: [(&'static str, Value); N]) {
    all.into_iter().for_each(|(name, function)| to.add_test(name, strict(function)));
}

/// Returns an argument that was given by position or by `name`.
pub(super) fn argument<'a, T>(
    given: Option<T>,
    options: &'a Kwargs,
    name: &'a str,
) -> Result<Option<T>, Error>
where
    Option<T>: minijinja::value::ArgType<'a, Output = Option<T>>,
{
    Ok(given.or(options.get(name)?))
}

pub(super) fn register(environment: &mut Environment<'static>) {
    // These three accept an undefined value.
    environment.add_filter("bool", to_bool);
    environment.add_filter("mandatory", mandatory);
    environment.add_filter("ternary", ternary);
    environment.add_filter("int", or_zero(Value::from_function(minijinja::filters::int), 0.into()));
    environment.add_filter("float", or_zero(Value::from_function(minijinja::filters::float), 0.0.into()));
    add_filters(
        environment,
        [
            ("basename", Value::from_function(|path: &str| split_path(path).1.to_owned())),
            ("dirname", Value::from_function(|path: &str| split_path(path).0.to_owned())),
            ("splitext", Value::from_function(split_extension)),
            ("path_join", Value::from_function(path_join)),
            ("quote", Value::from_function(quote)),
            ("comment", Value::from_function(comment)),
            ("center", Value::from_function(center)),
            ("b64encode", Value::from_function(|text: String| BASE64.encode(text))),
            ("b64decode", Value::from_function(b64decode)),
            ("hash", Value::from_function(hash)),
            ("checksum", Value::from_function(|text: String| hash(text, None))),
            ("pow", Value::from_function(|base: f64, exponent: f64| base.powf(exponent))),
            ("type_debug", Value::from_function(type_name)),
        ],
    );
    add_tests(
        environment,
        [
            ("version", Value::from_function(version)),
            ("version_compare", Value::from_function(version)),
            ("truthy", Value::from_function(|value: &Value| value.is_true())),
            ("falsy", Value::from_function(|value: &Value| !value.is_true())),
        ],
    );
}

/// Wraps the engine's conversion to a number, so that text that is not a number gives `zero`, as in Jinja.
fn or_zero(
    convert: Value,
    zero: Value,
) -> impl Fn(&mut State<'_, '_>, Rest<ValueOrKwargs>) -> Result<Value, Error> + Send + Sync + 'static {
    move |state, args| match args.into_values().as_slice() {
        [text] if text.as_str().is_some() => convert.call(state, &[text.clone(), zero.clone()]),
        args => convert.call(state, args),
    }
}

/// Converts the words that mean "no" to false. Any other value has the truth value that it has in an `if`.
fn to_bool(value: &Value) -> bool {
    let is_no = |text: &str| ["no", "n", "off", "false", "0"].iter().any(|no| text.eq_ignore_ascii_case(no));
    value.is_true() && !value.as_str().is_some_and(is_no)
}

fn mandatory(
    state: &mut State<'_, '_>,
    value: Value,
    message: Option<String>,
    options: Kwargs,
) -> Result<Value, Error> {
    match argument(message, &options, "msg")? {
        Some(message) if value.is_undefined() => Err(invalid(message)),
        _ => require_all(state, std::slice::from_ref(&value)).map(|()| value),
    }
}

fn ternary(
    state: &mut State<'_, '_>,
    value: Value,
    yes: Value,
    no: Value,
    none: Option<Value>,
) -> Result<Value, Error> {
    require_all(state, std::slice::from_ref(&value))?;
    Ok(none.filter(|_| value.is_none()).unwrap_or(if value.is_true() { yes } else { no }))
}

/// Splits a path into directory and name, as Python's `os.path.split` does.
fn split_path(path: &str) -> (&str, &str) {
    let (directory, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    let trimmed = directory.trim_end_matches('/');
    (if trimmed.is_empty() { directory } else { trimmed }, name)
}

fn split_extension(path: &str) -> Value {
    let name = split_path(path).1.trim_start_matches('.');
    let (stem, extension) = path.split_at(path.len() - name.rfind('.').map_or(0, |dot| name.len() - dot));
    minijinja::value::Tuple::new(vec![stem.into(), extension.into()]).into()
}

fn path_join(parts: &Value) -> Result<String, Error> {
    if let Some(path) = parts.as_str() {
        return Ok(path.to_owned());
    }
    let path: std::path::PathBuf = super::collections::items(parts)?.iter().map(Value::to_string).collect();
    Ok(path.to_string_lossy().into_owned())
}

/// Quotes a word for the shell, as Python's `shlex.quote` does.
fn quote(value: &Value) -> String {
    let word = if value.is_none() { String::new() } else { value.to_string() };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word
    } else {
        format!("'{}'", word.replace('\'', "'\"'\"'"))
    }
}

fn comment(text: &str, style: Option<String>, options: Kwargs) -> Result<String, Error> {
    let (beginning, decoration, end) = match argument(style, &options, "style")?.as_deref() {
        None | Some("plain") => ("", "# ", ""),
        Some("c") => ("", "// ", ""),
        Some("erlang") => ("", "% ", ""),
        Some("cblock") => ("/*", " * ", " */"),
        Some("xml") => ("<!--", " - ", "-->"),
        Some(other) => return Err(invalid(format!("`{other}` is not plain, c, erlang, cblock or xml"))),
    };
    let option =
        |name, usual: &str| Ok::<_, Error>(options.get::<Option<String>>(name)?.unwrap_or(usual.into()));
    let count = |name| Ok::<_, Error>(options.get::<Option<usize>>(name)?.unwrap_or(1));
    let decoration = option("decoration", decoration)?;
    let bare = decoration.trim_end();
    let prefix = option("prefix", bare)?;
    let postfix = option("postfix", bare)?;
    let mut lines = Vec::from_iter(Some(option("beginning", beginning)?).filter(|line| !line.is_empty()));
    let prefix_count = count("prefix_count")?;
    if !prefix.is_empty() {
        lines.extend(std::iter::repeat_n(if prefix == "\n" { String::new() } else { prefix }, prefix_count));
    }
    // Only the last line keeps the space behind its decoration when it is empty.
    let (above, last) = text.rsplit_once('\n').map_or((None, text), |(above, last)| (Some(above), last));
    for line in above.into_iter().flat_map(|above| above.split('\n')) {
        lines.push(if line.is_empty() { bare.to_owned() } else { format!("{decoration}{line}") });
    }
    lines.push(format!("{decoration}{last}"));
    lines.extend(std::iter::repeat_n(postfix, count("postfix_count")?));
    lines.extend(Some(option("end", end)?).filter(|line| !line.is_empty()));
    options.assert_all_used()?;
    Ok(lines.join("\n"))
}

fn center(state: &mut State<'_, '_>, text: String, width: Option<usize>) -> Result<Value, Error> {
    super::methods::call(state, &text.into(), "center", &[width.unwrap_or(80).into()])
}

fn b64decode(text: &str) -> Result<String, Error> {
    let bytes = BASE64.decode(text.split_whitespace().collect::<String>()).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| invalid("this is not text in Base64: copy binary files with `source`"))
}

fn hash(text: String, algorithm: Option<&str>) -> Result<String, Error> {
    let algorithm = match algorithm.unwrap_or("sha1") {
        "sha1" => &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
        "sha256" => &ring::digest::SHA256,
        "sha384" => &ring::digest::SHA384,
        "sha512" => &ring::digest::SHA512,
        other => return Err(invalid(format!("`{other}` is not sha1, sha256, sha384 or sha512"))),
    };
    Ok(hex::encode(ring::digest::digest(algorithm, &text.into_bytes())))
}

/// Returns Python's name for the type of a value.
fn type_name(value: &Value) -> &'static str {
    match value.kind() {
        ValueKind::None => "NoneType",
        ValueKind::Bool => "bool",
        ValueKind::Number if value.is_integer() => "int",
        ValueKind::Number => "float",
        ValueKind::String => "str",
        ValueKind::Map => "dict",
        _ => "list",
    }
}

/// Compares two versions by their runs of digits and of letters.
fn version(own: &Value, other: &Value, operator: Option<String>, options: Kwargs) -> Result<bool, Error> {
    let operator = argument(operator, &options, "operator")?;
    options.assert_all_used()?;
    let parts = |version: &Value| {
        let text = version.to_string();
        let runs = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        let runs =
            runs.map(|run| String::from_utf8_lossy(run).replace('.', "")).filter(|run| !run.is_empty());
        runs.map(|run| run.parse::<u128>().map_err(|_| run)).collect::<Vec<_>>()
    };
    let holds = match operator.as_deref().unwrap_or("eq") {
        "==" | "=" | "eq" => Ordering::is_eq,
        "!=" | "<>" | "ne" => Ordering::is_ne,
        "<" | "lt" => Ordering::is_lt,
        "<=" | "le" => Ordering::is_le,
        ">" | "gt" => Ordering::is_gt,
        ">=" | "ge" => Ordering::is_ge,
        other => return Err(invalid(format!("`{other}` is not a comparison, like >="))),
    };
    Ok(holds(parts(own).cmp(&parts(other))))
}
