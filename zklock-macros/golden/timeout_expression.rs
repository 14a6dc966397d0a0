impl Service {
    async fn book(config: &Config, seat: u64) -> Result<(), AppError> {
        if false {
            use ::zklock::__private::parameter::methods::*;
            (&&&::zklock::__private::parameter::Parameter::<&Config, false>::PROBE)
                .zklock_check();
        }
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("seats")],
                    &[::zklock::__private::Part::Value("seat")],
                ]
            },
            &[&seat],
        );
        let spec = ::zklock::__private::Spec {
            function: ::zklock::__private::core::concat!(
                ::zklock::__private::core::module_path!(), "::", "book"
            ),
            timeout: ::zklock::__private::limit(config.limit),
            wait: ::zklock::__private::Limit::Default,
            template: ::zklock::__private::core::option::Option::Some("/seats/{seat}"),
        };
        let out = match ::zklock::__private::enter(
                ::zklock::__private::request(
                    ::zklock::__private::Kind::Fair,
                    &spec,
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
                                    Result<(), AppError>,
                                > {
                                    return ret;
                                }
                                #[allow(unused_braces)] { mark(seat).await }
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
