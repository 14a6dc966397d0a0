impl Service {
    async fn payout() -> Result<(), AppError> {
        let path = ::zklock::__private::path(
            const {
                &[
                    &[::zklock::__private::Part::Text("jobs")],
                    &[::zklock::__private::Part::Text("payout")],
                ]
            },
            &[],
        );
        let spec = const {
            &::zklock::__private::Spec {
                function: ::zklock::__private::core::concat!(
                    ::zklock::__private::core::module_path!(), "::", "payout"
                ),
                timeout: ::zklock::__private::Limit::Some(
                    ::zklock::__private::core::time::Duration::new(600u64, 0u32),
                ),
                wait: ::zklock::__private::Limit::Default,
                template: ::zklock::__private::core::option::Option::Some("/jobs/payout"),
            }
        };
        let enter = ::zklock::__private::Request::enter_cron_job(
            ::zklock::__private::JobTransaction::require_pool::<
                PgConnection,
            >(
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
            ),
            &("0 3 * * *"),
            &("Europe/Berlin"),
            99,
            ::zklock::__private::JobKind::Repeated,
        );
        let out = match enter.await {
            ::zklock::__private::core::result::Result::Ok(
                ::zklock::__private::core::option::Option::Some(run),
            ) => {
                let due = run.due();
                let job = ::zklock::__private::JobTransaction::new(run);
                let once = job.key(::zklock::__private::core::option::Option::None);
                let answers = ::zklock::__private::JobTransaction::answers();
                let request = job.request();
                let out = job
                    .enclose(async {
                        match ::zklock::__private::enter_transaction(
                                request,
                                ::zklock::__private::Via::Queue,
                            )
                            .await
                        {
                            ::zklock::__private::core::result::Result::Ok(mut call) => {
                                match ::zklock::__private::begin_once::<
                                    PgConnection,
                                    _,
                                >(
                                        &mut call,
                                        const {
                                            &::zklock::__private::TxSpec {
                                                isolation: ::zklock::__private::core::option::Option::None,
                                                unfenced: false,
                                                requires_new: false,
                                            }
                                        },
                                        ::zklock::__private::Installed,
                                        once,
                                    )
                                    .await
                                {
                                    ::zklock::__private::core::result::Result::Ok(mut tx) => {
                                        let out = match ::zklock::__private::stored_result(
                                            &mut tx,
                                            &answers,
                                        ) {
                                            ::zklock::__private::core::option::Option::Some(out) => out,
                                            ::zklock::__private::core::option::Option::None => {
                                                let out = match job
                                                    .open::<PgConnection>(&call, &mut tx)
                                                    .await
                                                {
                                                    ::zklock::__private::core::result::Result::Ok(mut slot) => {
                                                        let lent = &mut slot;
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
                                                                        let tx: &mut PgConnection = ::zklock::__private::param::<
                                                                            PgConnection,
                                                                        >(lent);
                                                                        let due: Due = due;
                                                                        #[allow(unused_braces)] { pay(due.date(), tx).await }
                                                                    }
                                                                },
                                                            )
                                                            .await;
                                                        ::zklock::__private::close::<
                                                            PgConnection,
                                                            _,
                                                        >(
                                                                &call,
                                                                slot,
                                                                out,
                                                                |out| ::zklock::__private::Commits::commits(out),
                                                            )
                                                            .await
                                                    }
                                                    ::zklock::__private::core::result::Result::Err(error) => {
                                                        ::zklock::__private::core::result::Result::Err(error)
                                                    }
                                                };
                                                ::zklock::__private::store_result(
                                                        &call,
                                                        &mut tx,
                                                        &answers,
                                                        out,
                                                    )
                                                    .await
                                            }
                                        };
                                        ::zklock::__private::finish(call, tx, out).await
                                    }
                                    ::zklock::__private::core::result::Result::Err(error) => {
                                        ::zklock::__private::abandon_once(call, error, &answers)
                                            .await
                                    }
                                }
                            }
                            ::zklock::__private::core::result::Result::Err(error) => {
                                ::zklock::__private::core::result::Result::Err(error)
                            }
                        }
                    })
                    .await;
                job.finish(&out, ::zklock::__private::JobResult::is_success).await;
                out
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
