impl Service {
    async fn pay(id: u64) -> Result<(), AppError> {
        let tx: &mut PgConnection = ::zklock::__private::missing();
        charge(id, tx).await
    }
    ::core::compile_error! {
        "unknown option `pth`; did you mean `path`?"
    }
    ::core::compile_error! {
        "the `path` option is missing; name the path to lock, as in `#[zk_lock(path = \"/orders/{id}\", transactional)]`, or write `#[zklock::transactional]` for a transaction without a lock"
    }
}
