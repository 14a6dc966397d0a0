//! The chroots of one ZooKeeper ensemble are separate owners.

use zklock::{Health, sqlx};
use zklock_fixtures::{Outcome, empty, until, with_long_limits};
use zklock_testkit::ZooKeeper;

use super::site::{SPELLINGS, Site, Spelling};

/// Returns the addresses of two new chroots.
async fn two_chroots() -> Outcome<[String; 2]> {
    Ok([empty::chroot().await?.url(), empty::chroot().await?.url()])
}

/// Leaves the table as if each of `chroots` had written the path `/orders/1` with release 0.2.
async fn write_as_0_2(site: &Site, chroots: &[&str]) -> Outcome {
    for chroot in chroots {
        let locks = site.connect(chroot).await?;
        locks.add_fence_owner(&site.pool).await?;
        site.write(&locks, Spelling::Own, "/orders/1").await?;
    }
    Ok(site.delete_list().await?)
}

/// Deletes the rows of all paths, as the sweep does after a day without calls.
async fn sweep(site: &Site) -> Outcome {
    Ok(site.run("DELETE FROM zklock_fence WHERE path LIKE '/%'").await?)
}

async fn count_listed(site: &Site) -> Outcome<i64> {
    let count = "SELECT count(*) FROM zklock_fence WHERE path LIKE 'floor:owner:%' AND length(writer) = 16";
    Ok(sqlx::query_scalar(count).fetch_one(&site.pool).await?)
}

#[tokio::test]
async fn g02_a_wrong_or_missing_chroot_is_refused() -> Outcome {
    let root = ZooKeeper::shared().await?.url();
    for spelling in SPELLINGS {
        let [shop, other] = two_chroots().await?;
        let nested = format!("{shop}/it's/{}", "x".repeat(500));
        for [owner, newcomer] in [[&shop, &other], [&shop, &root], [&root, &shop], [&nested, &shop]] {
            let site = Site::new().await?;
            site.write(&site.connect(owner).await?, spelling, "/owners").await?;

            let refused = site.connect(newcomer).await?;
            site.assert_refused(&refused, spelling, "/owners").await;
            assert_eq!(refused.health(), Health::ForeignFence);
            site.assert_refused(&with_long_limits(newcomer).await?, spelling, "/owners").await;
            site.write(&with_long_limits(owner).await?, spelling, "/owners").await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g02_of_two_chroots_whose_instances_start_at_once_exactly_one_writes() -> Outcome {
    let site = Site::new().await?;
    let mut commits = site.start_at_once(&two_chroots().await?).await?;
    commits.sort_unstable();
    assert_eq!(commits, [0, 15]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_list_admits_all_instances_that_start_at_once() -> Outcome {
    let site = Site::new().await?;
    let chroots = two_chroots().await?;
    write_as_0_2(&site, &[&chroots[0], &chroots[1]]).await?;

    assert_eq!(site.start_at_once(&chroots).await?, [15, 15]);
    assert_eq!(count_listed(&site).await?, 2);
    Ok(())
}

#[tokio::test]
async fn g02_an_older_table_admits_and_lists_the_chroots_of_its_rows_until_it_is_adopted() -> Outcome {
    for (spelling, has_marker) in
        SPELLINGS.into_iter().flat_map(|spelling| [(spelling, true), (spelling, false)])
    {
        let site = Site::new().await?;
        let [shop, mail] = two_chroots().await?;
        write_as_0_2(&site, &[&shop, &mail]).await?;
        if !has_marker {
            site.delete_marker().await?;
        }

        let root = ZooKeeper::shared().await?.url();
        for wrong in [&format!("{shop}s"), &shop[..shop.len() - 1], &format!("{shop}/it's"), &root] {
            site.assert_refused(&site.connect(wrong).await?, spelling, "/orders/1").await;
        }
        for chroot in [&mail, &shop] {
            site.write(&site.connect(chroot).await?, spelling, "/a").await?;
        }
        assert_eq!(count_listed(&site).await?, 2, "{spelling:?}");
        site.assert_refused(&site.connect(&site.url).await?, spelling, "/b").await;

        assert_eq!(site.connect(&shop).await?.adopt_fence(&site.pool, None).await?, 0);
        assert_eq!(count_listed(&site).await?, 1);
        site.assert_refused(&site.connect(&mail).await?, spelling, "/a").await;
        site.write(&site.connect(&shop).await?, spelling, "/a").await?;
    }
    Ok(())
}

#[tokio::test]
async fn g02_an_older_table_knows_a_service_without_a_chroot_by_its_paths() -> Outcome {
    let root = ZooKeeper::shared().await?.url();
    for spelling in SPELLINGS {
        let site = Site::new().await?;
        let [shop, other] = two_chroots().await?;
        write_as_0_2(&site, &[&root, &shop]).await?;

        site.assert_refused(&site.connect(&other).await?, spelling, "/orders/1").await;
        site.write(&site.connect(&root).await?, spelling, "/orders/2").await?;
        // The entry now answers for all paths.
        site.write(&site.connect(&root).await?, spelling, "/carts/1").await?;
        site.write(&site.connect(&shop).await?, spelling, "/carts/1").await?;
    }
    Ok(())
}

#[tokio::test]
async fn g02_an_older_table_admits_the_parent_of_a_listed_chroot_only_with_rows_of_its_own() -> Outcome {
    for has_rows in [false, true] {
        let site = Site::new().await?;
        let parent = empty::chroot().await?.url();
        let nested = format!("{parent}/shop");
        write_as_0_2(&site, &[&*nested, &*parent][..=usize::from(has_rows)]).await?;
        site.write(&site.connect(&nested).await?, Spelling::Own, "/carts/1").await?;

        let locks = site.connect(&parent).await?;
        if has_rows {
            site.write(&locks, Spelling::Own, "/orders/2").await?;
        } else {
            site.assert_refused(&locks, Spelling::Own, "/orders/1").await;
        }
    }
    Ok(())
}

#[tokio::test]
async fn g02_a_listed_chroot_keeps_an_older_table_after_a_sweep() -> Outcome {
    let site = Site::new().await?;
    let [shop, mail] = two_chroots().await?;
    write_as_0_2(&site, &[&shop, &mail]).await?;
    site.write(&site.connect(&shop).await?, Spelling::Own, "/a").await?;
    sweep(&site).await?;

    let idle = site.connect(&mail).await?;
    site.assert_refused(&idle, Spelling::Own, "/a").await;
    site.write(&site.connect(&shop).await?, Spelling::Own, "/a").await?;

    idle.add_fence_owner(&site.pool).await?;
    for chroot in [&mail, &shop] {
        site.write(&site.connect(chroot).await?, Spelling::Own, "/a").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn g02_an_older_table_without_rows_goes_to_its_first_writer() -> Outcome {
    let site = Site::new().await?;
    let chroots = two_chroots().await?;
    write_as_0_2(&site, &[&chroots[0]]).await?;
    sweep(&site).await?;

    let mut commits = site.start_at_once(&chroots).await?;
    commits.sort_unstable();
    assert_eq!(commits, [0, 15]);
    Ok(())
}

#[tokio::test]
async fn g02_a_running_instance_notices_that_another_chroot_has_adopted_the_table() -> Outcome {
    let site = Site::new().await?;
    let [wrong, right] = two_chroots().await?;
    let running = site.connect(&wrong).await?;
    site.write(&running, Spelling::Own, "/a").await?;

    site.connect(&right).await?.adopt_fence(&site.pool, None).await?;

    until("the refusal", async || site.write(&running, Spelling::Own, "/a").await.is_err()).await?;
    site.assert_refused(&running, Spelling::Own, "/b").await;
    Ok(())
}

#[tokio::test]
async fn g02_an_added_chroot_shares_the_table_until_the_next_adoption() -> Outcome {
    for spelling in SPELLINGS {
        let site = Site::new().await?;
        let [shop, mail] = two_chroots().await?;
        site.write(&site.connect(&shop).await?, spelling, "/a").await?;
        let refused = site.connect(&mail).await?;
        let message = site.write(&refused, spelling, "/a").await.unwrap_err().to_string();
        assert!(message.contains("another ZooKeeper chroot") && message.contains("adopt --add"), "{message}");

        site.connect(&mail).await?.add_fence_owner(&site.pool).await?;
        site.write(&refused, spelling, "/a").await?;
        site.write(&site.connect(&shop).await?, spelling, "/a").await?;
        site.assert_refused(&site.connect(&format!("{mail}/typo")).await?, spelling, "/a").await;

        for [adopter, other] in [[&shop, &mail], [&mail, &shop]] {
            site.connect(adopter).await?.adopt_fence(&site.pool, None).await?;
            site.write(&site.connect(adopter).await?, spelling, "/a").await?;
            site.assert_refused(&site.connect(other).await?, spelling, "/a").await;
        }
    }
    Ok(())
}
