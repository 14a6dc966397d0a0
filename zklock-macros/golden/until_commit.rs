impl Service {
    async fn reserve(
        cart: u64,
        item: u64,
        tx: &mut PgConnection,
    ) -> Result<(), AppError> {
        let path = {
            let mut list = ::zklock::__private::PathList::new();
            list.push(
                ::zklock::__private::path(
                    const {
                        &[
                            &[::zklock::__private::Part::Text("carts")],
                            &[::zklock::__private::Part::Value("cart")],
                        ]
                    },
                    &[&cart],
                ),
            );
            list.push(
                ::zklock::__private::path(
                    const {
                        &[
                            &[::zklock::__private::Part::Text("stock")],
                            &[
                                ::zklock::__private::Part::Text("item-"),
                                ::zklock::__private::Part::Value("item"),
                            ],
                        ]
                    },
                    &[&item],
                ),
            );
            list.finish()
        };
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "reserve"
                ),
                timeout: ::zklock::__private::Limit::Default,
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some(
                    "/carts/{cart},/stock/item-{item}",
                ),
            }
        };
        let out = match ::zklock::__private::until_commit::enter(
                ::zklock::__private::request(
                    ::zklock::__private::Kind::Fair,
                    spec,
                    ::zklock::__private::core::option::Option::None,
                    path,
                ),
                &mut {
                    use ::zklock::__private::until_commit::{Exclusive as _, Shared as _};
                    tx.as_zklock_transaction()
                },
                false,
            )
            .await
        {
            ::zklock::__private::core::result::Result::Ok(call) => {
                let out = ::zklock::__private::until_commit::note_output(
                    ::zklock::__private::run(
                            &call,
                            async move {
                                {
                                    if let ::zklock::__private::core::option::Option::Some(
                                        ret,
                                    ) = ::zklock::__private::core::option::Option::None::<
                                        Result<(), AppError>,
                                    > {
                                        return ret;
                                    }
                                    #[allow(unused_braces)] { mark(item, tx).await }
                                }
                            },
                        )
                        .await,
                    &call,
                    |out| {
                        use ::zklock::__private::until_commit::methods::*;
                        ::zklock::__private::until_commit::Output::<
                            Result<(), AppError>,
                        >(out)
                            .zklock_is_success()
                    },
                );
                let rest = match ::zklock::__private::leave(call, out) {
                    ::zklock::__private::core::result::Result::Ok(out) => return out,
                    ::zklock::__private::core::result::Result::Err(rest) => rest,
                };
                rest.await
            }
            ::zklock::__private::core::result::Result::Err(error) => {
                ::zklock::__private::core::result::Result::Err(error)
            }
        };
        match out {
            ::zklock::__private::core::result::Result::Ok(out) => out,
            ::zklock::__private::core::result::Result::Err(error) => {
                let error = ::zklock::__private::note_failure(error);
                return ::zklock::__private::FromLockError::from_lock_error(error);
            }
        }
    }
}
