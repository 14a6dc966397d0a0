use zklock::{Error, LockPath, zk_lock};
use zklock_fixtures::{Outcome, Problem};

use super::{
    Connection,
    bank::{Bank, pay},
};

impl Bank {
    #[zk_lock(path = "/jobs/report", once = "{due}", locks = self.locks, transactional)]
    async fn report(&self, due: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, due, 1).await
    }

    #[zk_lock(path = "/jobs/invoices", once = "{due}", locks = self.locks, transactional)]
    async fn invoices(&self, due: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, due, 1).await
    }

    #[zk_lock(path = "/accounts/{number}", once = "{key}", locks = self.locks, transactional)]
    async fn refund(&self, number: i64, key: &str, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, key, 1).await
    }

    #[zk_lock(path = LockPath::from_segments(["shops", shop]), once = "{tenant}/{key}", locks = self.locks, transactional)]
    async fn order(
        &self,
        shop: &str,
        tenant: &str,
        key: &str,
        #[tx] tx: &mut Connection,
    ) -> Result<i64, Problem> {
        pay(tx, key, 1).await
    }
}

impl Bank {
    #[zk_lock(path = ["/accounts/{from}", "/accounts/{to}"], once = "{key}", locks = self.locks, transactional)]
    async fn transfer(
        &self,
        from: i64,
        to: i64,
        key: &str,
        #[tx] tx: &mut Connection,
    ) -> Result<i64, Problem> {
        pay(tx, key, 1).await
    }

    #[zk_lock(path = ["/accounts/{one}", "/accounts/{other}"], once, locks = self.locks, transactional)]
    async fn marry(&self, one: i64, other: i64, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, "a", 1).await
    }
}

#[tokio::test]
async fn g14_a_call_on_several_paths_happens_once() -> Outcome {
    let bank = Bank::open().await?;
    let first = bank.transfer(1, 2, "a").await?;
    assert_eq!(bank.transfer(2, 1, "a").await?, first);
    assert_eq!(bank.transfer(3, 4, "a").await?, first, "from another account");
    assert_ne!(bank.transfer(1, 2, "b").await?, first);
    assert_ne!(bank.pay(1, "a", 1).await?, first, "with another list of paths");
    // Without a key, the call runs once for each set of paths, regardless of their order.
    let first = bank.marry(1, 2).await?;
    assert_eq!(bank.marry(2, 1).await?, first);
    assert_ne!(bank.marry(1, 3).await?, first);
    assert_ne!(bank.marry(1, 1).await?, first);
    Ok(())
}

/// Uses keys that a collation, a driver or an index might treat as equal, or might reject.
#[tokio::test]
async fn g14_keys_that_differ_in_the_last_byte_are_distinct() -> Outcome {
    let bank = Bank::open().await?;
    let long = "x".repeat(20_000);
    let keys = [
        "a",
        "A",
        "a ",
        " a",
        "a\0",
        "a\0\0",
        "a\t",
        "ä",
        "a\u{308}",
        "Ä",
        "ss",
        "ß",
        "\u{1f600}",
        "\u{1f601}",
        "'",
        "\\",
        "\\\\",
        "%",
        "NULL",
        "0",
        "00",
        "0.0",
        &long[..512],
        &long[..513],
        &long,
        &format!("{long}y"),
    ];
    let mut answers = Vec::new();
    for key in keys {
        answers.push(bank.pay(1, key, 1).await?);
    }
    for (key, answer) in keys.iter().zip(&answers) {
        assert_eq!(bank.pay(1, key, 1).await?, *answer, "{:?}", key.get(..20));
    }
    assert_eq!(bank.count("payments").await?, i64::try_from(keys.len())?);
    Ok(())
}

#[tokio::test]
async fn g14_an_empty_key_is_refused_before_anything_is_locked() -> Outcome {
    let bank = Bank::open().await?;
    let guard = bank.locks.mutex("/accounts/1").acquire().await?;
    for key in ["", " ", "\t\n"] {
        let refused = bank.pay(1, key, 1).await;
        let Err(Problem::Lock(error @ Error::InvalidKey { .. })) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("`key`"), "{error}");
        assert!(!error.is_retryable());
    }
    guard.release().await?;
    Ok(())
}

#[tokio::test]
async fn g14_a_key_is_scoped_to_the_path_template() -> Outcome {
    let bank = Bank::open().await?;
    assert_ne!(bank.report("2026-11-30").await?, bank.invoices("2026-11-30").await?);
    assert_eq!(bank.pay(1, "a", 1).await?, bank.pay(2, "a", 1).await?, "from another account");
    assert_eq!(bank.count("payments").await?, 3);
    // A path that is an expression has no template, so the key is scoped by the path itself.
    let first = bank.order("1", "a", "b").await?;
    assert_eq!(bank.order("1", "a", "b").await?, first);
    assert_ne!(bank.order("2", "a", "b").await?, first);
    assert_ne!(bank.order("1", "a/", "b").await?, bank.order("1", "a", "/b").await?);
    Ok(())
}

#[tokio::test]
async fn g14_a_key_that_was_used_for_something_else_is_refused() -> Outcome {
    let bank = Bank::open().await?;
    let first = bank.pay(1, "a", 5).await?;
    let refused = bank.pay(1, "a", 6).await;
    let Err(Problem::Lock(error @ Error::KeyReused { .. })) = refused else { panic!("{refused:?}") };
    assert!(error.to_string().contains("other parameters") && !error.is_retryable(), "{error}");
    let refused = bank.refund(1, "a").await;
    let Err(Problem::Lock(Error::KeyReused { reason, .. })) = refused else { panic!("{refused:?}") };
    assert!(reason.contains("::pay`") && reason.contains("::refund`"), "{reason}");
    assert_eq!(bank.count("payments").await?, 1);
    // The error message contains SQL for the case that a function was renamed. Run it.
    let update = reason.split_once("UPDATE").and_then(|(_, rest)| rest.split_once(')')).ok_or("no SQL")?.0;
    bank.run(&format!("UPDATE{update}")).await?;
    assert_eq!(bank.refund(1, "a").await?, first);
    Ok(())
}

trait Handler<M> {
    async fn run(&self) -> Result<i64, Problem>;
}

struct Charge<'a>(&'a Bank);

impl Charge<'_> {
    #[zk_lock(path = "/order", once, locks = self.0.locks, transactional)]
    #[tracing::instrument(skip_all)]
    async fn run(&self, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, "a", 1).await
    }
}

impl Handler<u8> for Bank {
    #[zk_lock(path = "/order", once, locks = self.locks, transactional)]
    async fn run(&self, #[tx] tx: &mut Connection) -> Result<i64, Problem> {
        pay(tx, "a", 1).await
    }
}

/// Function names are stored in the `once` records, so this test checks their exact spelling.
#[tokio::test]
async fn g14_methods_with_the_same_name_are_different_functions() -> Outcome {
    let bank = Bank::open().await?;
    Charge(&bank).run().await?;
    let refused = Handler::run(&bank).await;
    let Err(Problem::Lock(Error::KeyReused { reason, .. })) = refused else { panic!("{refused:?}") };
    let (here, bank) = (module_path!(), std::any::type_name::<Bank>());
    let names = format!(
        "the key belongs to `{here}::Charge::run`, and this is `<{bank} as {here}::Handler<u8>>::run`"
    );
    assert!(reason.starts_with(&names), "{reason}");
    Ok(())
}
