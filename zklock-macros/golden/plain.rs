impl Service {
    /// Documented.
    pub(crate) async fn pay(&self, id: u64, order: &Order) -> Result<Receipt, AppError> {
        #![allow(dead_code)]
        if false {
            use ::zklock::__private::parameter::methods::*;
            (&&&::zklock::__private::parameter::Parameter::<&Order, false>::PROBE)
                .zklock_check();
        }
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("orders")],
                    &[::zklock::__private::Part::Value("id")],
                    &[
                        ::zklock::__private::Part::Value("order.region"),
                        ::zklock::__private::Part::Text("-x"),
                    ],
                ]
            },
            &[&id, &order.region],
        );
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "pay"
                ),
                timeout: ::zklock::__private::Limit::Some(
                    ::zklock::__private::core::time::Duration::new(60u64, 500000000u32),
                ),
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some(
                    "/orders/{id}/{order.region}-x",
                ),
            }
        };
        let out = match ::zklock::__private::enter(
                ::zklock::__private::request(
                    ::zklock::__private::Kind::Fair,
                    spec,
                    ::zklock::__private::core::option::Option::None,
                    path,
                ),
                ::zklock::__private::Keeping::ByDefault,
            )
            .await
        {
            ::zklock::__private::core::result::Result::Ok(call) => {
                let out = ::zklock::__private::run(
                        &call,
                        async move {
                            {
                                if let ::zklock::__private::core::option::Option::Some(
                                    ret,
                                ) = ::zklock::__private::core::option::Option::None::<
                                    Result<Receipt, AppError>,
                                > {
                                    return ret;
                                }
                                #[allow(unused_braces)]
                                {
                                    charge(id).await?;
                                    Ok(Receipt)
                                }
                            }
                        },
                    )
                    .await;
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
