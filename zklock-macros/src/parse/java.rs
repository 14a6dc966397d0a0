//! Diagnoses habits from Java's annotations, and says what to write instead.

/// The options with which Java's annotations may name their lock. `advice` for them mentions `path`.
pub(crate) const PATH_OPTIONS: [&str; 3] = ["key", "keys", "value"];

/// Returns the end of the error message for an `option` that Java's annotations have. Both
/// `lease_time` and `leaseTime` are recognized.
pub(crate) fn advice(option: &str) -> Option<&'static str> {
    Some(match normalized(option).as_str() {
        // In `@BxcZkLock`, `value` says whether the method runs in a transaction. In other annotations,
        // it names the lock.
        "value" => {
            "; name the lock with `path = \"/orders/{id}\"`, and add `transactional` if the function is to run \
             in a transaction, which `value` selects in `@BxcZkLock`"
        }
        option if PATH_OPTIONS.contains(&option) => {
            "; name the lock with `path = \"/orders/{id}\"`, or an idempotency key with \
             `once(name = \"pay\", key = \"{key}\")`"
        }
        "leasetime" | "lockatmostfor" => {
            "; limit how long the lock is held with `timeout = \"30s\"`, which also stops the body"
        }
        "lockatleastfor" => {
            "; to run a scheduled job on only one instance, give its period and a time limit, as in \
             `once_per = \"5m\", timeout = \"4m\"`"
        }
        "waittime" => "; limit the wait for the lock with `wait = \"2s\"`",
        "isorder" => "; waiters are served in order unless you write `fair = false`",
        "propagation" => {
            "; mark the parameter `#[tx(join)]` to join the caller's transaction, or write \
             `transactional(requires_new)` to begin a separate one"
        }
        "readonly" => "; zklock begins no read-only transactions, so remove the option",
        "rollbackfor" | "norollbackfor" => {
            "; every `Err` rolls back unless you write `transactional(commit_if = function)`"
        }
        "retries" | "retryable" | "maxretries" | "attempts" | "maxattempts" => {
            "; `retry = 3` runs a `transactional` function up to three more times after a conflict, and \
             `wait = \"10s\"` keeps trying to get the lock"
        }
        "retryfor" | "noretryfor" => "; choose the errors to retry with `retry = 3, retry_if = function`",
        _ => return None,
    })
}

/// Returns whether Spring's `@Transactional` uses `option` to select the transaction manager.
pub(crate) fn selects_database(option: &str) -> bool {
    matches!(normalized(option).as_str(), "value" | "transactionmanager")
}

fn normalized(option: &str) -> String {
    option.replace('_', "").to_lowercase()
}
