impl Service {
    async fn report() -> Result<(), AppError> {
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("jobs")],
                    &[::zklock::__private::Part::Text("report")],
                ]
            },
            &[],
        );
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "report"
                ),
                timeout: ::zklock::__private::Limit::Some(
                    ::zklock::__private::core::time::Duration::new(240u64, 0u32),
                ),
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some("/jobs/report"),
            }
        };
        let enter = ::zklock::__private::enter_job(
            ::zklock::__private::of_instance(
                ::zklock::__private::request(
                    ::zklock::__private::Kind::Fair,
                    spec,
                    ::zklock::__private::core::option::Option::None,
                    path,
                ),
                const {
                    &::zklock::__private::Instance {
                        closure: || ::zklock::__private::core::any::type_name_of_val(
                            &|| (),
                        ),
                        types: &[],
                    }
                },
            ),
            ::zklock::__private::core::time::Duration::new(300u64, 0u32),
            3,
            ::zklock::__private::JobKind::Plain,
        );
        let out = match enter.await {
            ::zklock::__private::core::result::Result::Ok(
                ::zklock::__private::core::option::Option::Some(run),
            ) => {
                let call = run.call();
                let guard = &call;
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
                                let guard: &Guard = ::zklock::__private::guard(guard);
                                #[allow(unused_braces)]
                                { send(guard.fencing_token()).await }
                            }
                        },
                    )
                    .await;
                run.leave(out, ::zklock::__private::JobResult::is_success).await
            }
            ::zklock::__private::core::result::Result::Ok(
                ::zklock::__private::core::option::Option::None,
            ) => {
                ::zklock::__private::core::result::Result::Ok(
                    ::zklock::__private::JobResult::success(),
                )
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
