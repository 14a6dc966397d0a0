use std::{env, time::Duration};

use zklock_fixtures::{Outcome, queued, size};

use super::{
    counter::{Counter, start},
    create,
};

/// Set `ZKLOCK_COUNT` to change the number of commits for each pair of lock forms.
#[tokio::test(flavor = "multi_thread")]
async fn g01_two_processes_count_exactly_although_half_of_the_bodies_fail() -> Outcome {
    let each = env::var("ZKLOCK_COUNT").map_or(Ok(size(24, 40)), |calls| calls.parse::<usize>())? / 2;
    let each = i64::try_from(each)?;
    let (url, _place) = create().await?;
    let counter = Counter::create(&url).await?;
    for (round, [one, other]) in (1..).zip([["transaction"; 2], ["row"; 2], ["transaction", "row"]]) {
        let session = Duration::from_mins(1);
        let mut children = [start(&url, one, session)?, start(&url, other, session)?];
        for child in &mut children {
            child.tell(&format!("count {each}"))?;
        }
        for child in children {
            child.says_within(Duration::from_mins(5), "done")?;
            child.ends()?;
        }
        assert_eq!(counter.value().await?, round * 2 * each, "{one} beside {other}");
        queued(&counter.locks, "/counter", 0).await?;
    }
    Ok(())
}
