//! Clients that request timestamps.

use std::{ops::Range, time::Duration};

use duet_client::Client;
use futures::future::join_all;
use tokio::time::sleep;

use super::Task;

/// The numbers in one answer, with the time of the request.
#[derive(Clone, Debug)]
struct Taken {
    called: i64,
    returned: i64,
    numbers: Range<u64>,
}

/// Lets some clients take timestamps. Returns the number of answers.
pub(super) async fn take(clients: Vec<(Client, Task)>, clock: impl Fn() -> i64) -> Result<usize, String> {
    let take = async |(client, mut task): (Client, Task)| {
        let mut taken = Vec::new();
        while task.pause(40).await {
            let (called, count) = (clock(), 1 + taken.len() as u32 % 5);
            match client.timestamps(count).await {
                Ok(numbers) => taken.push(Taken { called, returned: clock(), numbers }),
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
        taken
    };
    let taken = join_all(clients.into_iter().map(take)).await.concat();
    check(&taken).map(|()| taken.len())
}

/// Checks that no number was issued twice, and that a call that begins after the end of another one
/// gets higher numbers.
fn check(taken: &[Taken]) -> Result<(), String> {
    let mut by_number: Vec<_> = taken.iter().collect();
    by_number.sort_by_key(|taken| taken.numbers.start);
    // The latest call among those with lower numbers.
    let mut latest = i64::MIN;
    for pair in by_number.windows(2) {
        latest = latest.max(pair[0].called);
        if pair[0].numbers.end > pair[1].numbers.start {
            return Err(format!("timestamps were issued twice: {pair:?}"));
        }
        if pair[1].returned < latest {
            return Err(format!("a later call got lower timestamps than {:?}", pair[1]));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(called: i64, returned: i64, numbers: Range<u64>) -> Taken {
        Taken { called, returned, numbers }
    }

    #[test]
    fn numbers_rise_with_time() {
        assert_eq!(check(&[taken(1, 5, 20..22), taken(2, 6, 10..20), taken(7, 8, 22..23)]), Ok(()));
        assert!(check(&[taken(1, 2, 10..12), taken(3, 4, 11..13)]).is_err());
        assert!(check(&[taken(1, 2, 30..31), taken(1, 9, 5..6), taken(3, 4, 10..11)]).is_err());
    }
}
