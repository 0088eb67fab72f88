//! Compares everything with the standard library.

use proptest::collection::vec;
use proptest::prelude::*;

#[tokio::test]
async fn blocking_work_starts_at_once_and_returns_its_result_or_its_panic() {
    let (sender, receiver) = std::sync::mpsc::channel();
    let work = crate::spawn_blocking(move || sender.send("started").map(|()| vec![7]));
    assert_eq!(receiver.recv(), Ok("started"));
    assert_eq!(work.await.unwrap(), Ok(vec![7]));
    assert!(crate::spawn_blocking(|| panic!("on purpose")).await.is_err_and(|error| error.is_panic()));
}

proptest! {
    #[test]
    fn sorting_keeps_the_order_of_equal_items(items in vec((0..9u8, any::<u8>()), 0..100)) {
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        let mut by_key = items.clone();
        crate::sort_by_key(&mut by_key, |item| item.0);
        prop_assert_eq!(&by_key, &expected);
        let mut compared = items;
        crate::sort_by(&mut compared, |a, b| a.0.cmp(&b.0));
        prop_assert_eq!(&compared, &expected);
        expected.sort_unstable();
        crate::sort(&mut compared);
        prop_assert_eq!(compared, expected);
    }
}
