//! Keeps passwords out of messages.

use super::{excerpt, is_blank, is_quote};

/// Returns any typed `text` in a form that a message may repeat. Short text stays as it is, unless it
/// looks like an address with a password.
pub fn shown(text: &str) -> String {
    // A lock path such as `/mail/to:ann@example.com` has no login.
    let is_path = looks_like_path(text);
    let has_login =
        !is_path && text.rsplit_once(['@', '＠']).is_some_and(|(before, _)| before.contains([':', '：']));

    // In a path, a word such as `bypass` is not the name of a password.
    let is_word =
        |key: &str| key.strip_suffix("pass").is_some_and(|start| start.ends_with(char::is_alphabetic));
    let is_plain_path = is_path && !text.contains(['?', '&', ';', ' ']);
    let has_password =
        text.rsplit('=').skip(1).filter(|key| !(is_plain_path && is_word(key))).any(is_password_key);

    // These are the three ways in which base64 can encode `://`.
    let is_encoded_address =
        may_be_base64(text) && ["Oi8v", "ovL", "6Ly"].iter().any(|part| text.contains(part));
    let has_fields = !is_path && before_positional_fields(text).is_some();

    if has_login || has_password || is_encoded_address || has_fields {
        without_secrets(text)
    } else {
        excerpt(text)
    }
}

/// Like `shown`, for an argument that the command cannot use. Such an argument may also be a misplaced
/// `USER:PASSWORD`, or a whole command line in quotes.
pub fn shown_argument(text: &str) -> String {
    if !split_scheme(text).0.is_empty() {
        return shown(text);
    }
    let first_word = text.split(' ').next().unwrap_or_default();
    let path_length = if looks_like_path(first_word) { first_word.len() } else { 0 };
    let colon = text.match_indices([':', '：']).find(|&(at, _)| at >= path_length);
    match colon.into_iter().chain(text.match_indices(" -")).min() {
        Some((at, separator)) => format!("{}{separator}..", shown(&text[..at])),
        None => shown(text),
    }
}

fn looks_like_path(text: &str) -> bool {
    (text.trim_start_matches('.').starts_with('/') || is_windows_path(text)) && !text.contains("://")
}

/// Returns `true` on Windows if `text` starts with a drive. On other systems, such text is more
/// likely a user and a password.
pub fn is_windows_path(text: &str) -> bool {
    cfg!(windows) && after_drive(text).is_some()
}

/// Returns the rest of a path that starts with a drive, as `C:\a`, `\\?\C:\a` and `file:///C:/a` do.
fn after_drive(text: &str) -> Option<&str> {
    let path = text.strip_prefix("file:").unwrap_or(text).trim_start_matches('/');
    let path = path.strip_prefix(r"\\?\").unwrap_or(path);
    path.strip_prefix(|c: char| c.is_ascii_alphabetic())?.strip_prefix(':')?.strip_prefix(['/', '\\'])
}

/// Returns `url` in a form that is safe to log.
///
/// The text may be in any format, so this keeps only what is known to be harmless: the scheme, the
/// hosts with their ports, and the path. Everything else is replaced with `..`.
pub fn without_secrets(url: &str) -> String {
    if may_be_base64(url) {
        return "..".to_owned();
    }

    let (scheme, rest) = split_scheme(url);
    if let Some(server) = before_positional_fields(url) {
        // If an `@` follows, the comma may be inside the password of a login.
        let may_be_login = url[server.len()..].contains(['@', '＠']);
        return if may_be_login { format!("{scheme}..") } else { format!("{},..", without_secrets(server)) };
    }

    // The colon of a drive starts no password, and the folders after it may contain `@` and blanks.
    let on_drive = match after_drive(rest) {
        Some(path) if scheme.to_ascii_lowercase().contains("sqlite") || is_windows_path(url) => Some(path),
        _ => None,
    };
    let (start, rest) = match on_drive {
        Some(path) => rest.split_at(rest.len() - path.len()),
        None if has_ambiguous_login(rest) => return format!("{scheme}.."),
        None => rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("..@", rest)),
    };

    let mut is_ipv6 = false;
    for (at, c) in rest.char_indices() {
        let (shown, after) = rest.split_at(at + c.len_utf8());
        is_ipv6 = c == '[' || is_ipv6 && (c.is_ascii_hexdigit() || matches!(c, ':' | '.'));
        let may_precede_secret = match c {
            '?' | '#' | '=' | '：' | '？' | '＝' => true,
            // The percent escapes of `?` and `=`.
            '%' => matches!(after.get(..2), Some("3F" | "3f" | "3D" | "3d")),
            ' ' if on_drive.is_some() => false,
            ':' => on_drive.is_some() || !is_ipv6 && !starts_with_port(after),
            _ => c.is_whitespace() && !shown.trim().is_empty() && !after.trim().is_empty(),
        };
        if may_precede_secret {
            return excerpt(&format!("{scheme}{start}{shown}.."));
        }
    }

    excerpt(&format!("{scheme}{start}{rest}"))
}

/// Returns `true` if `text` starts with a long word in mixed case that has only the characters of base64.
pub fn may_be_base64(text: &str) -> bool {
    /// The length of `redis://:p@h` in base64.
    const SHORTEST: usize = 16;

    let mut words = text.split(|c| is_blank(c) || is_quote(c)).filter(|word| !word.is_empty());
    // zsh prints `%` after an output that has no final line break, and people copy it.
    let word = words.next().unwrap_or_default().trim_end_matches(['=', '%']);

    word.len() >= SHORTEST
        && !word.starts_with('/')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "+/-_".contains(c))
        && word.contains(char::is_uppercase)
        && word.contains(char::is_lowercase)
}

/// Returns the text before the first comma, if the fields after it are not further servers. Some frameworks
/// write an address as `host:port,1,PASSWORD`.
pub fn before_positional_fields(url: &str) -> Option<&str> {
    let scheme = split_scheme(url).0.to_ascii_lowercase();
    // These addresses may list hosts without ports, or name a file with a comma.
    if ["zk", "zookeeper", "sentinel", "cluster", "sqlite"].iter().any(|name| scheme.contains(name)) {
        return None;
    }

    let (server, fields) = url.split_once(',')?;
    let next = fields.split(',').map(str::trim).find(|field| !field.is_empty())?;
    let has_port =
        |text: &str| text.split(':').skip(1).any(|port| !port.is_empty() && starts_with_port(port));
    let is_number = next.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && fields.contains(',') || has_port(server) && !has_port(next)).then_some(server)
}

/// Splits `url` after its scheme. The first part is empty if the text has no scheme.
pub fn split_scheme(url: &str) -> (&str, &str) {
    let name = url.trim_start_matches(|c| is_blank(c) || is_quote(c));
    let name = name.strip_prefix("jdbc:").unwrap_or(name);
    let after = name.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'));
    match after.strip_prefix("://").or_else(|| name.strip_prefix("sqlite:")) {
        Some(rest) => url.split_at(url.len() - rest.len()),
        None => ("", url),
    }
}

fn starts_with_port(text: &str) -> bool {
    let port = text.split([',', ';', '/', '?', '#']).next().unwrap_or_default().trim_end();
    text.is_empty() || port.parse::<u16>().is_ok()
}

/// Returns `true` if the last `@` may be part of an option's value, as in `?password=a@b`. The text
/// after the `@` is then not necessarily a host.
pub fn has_ambiguous_login(url: &str) -> bool {
    url.rsplit_once('@').is_some_and(|(before, _)| before.contains('='))
}

/// Returns `true` if `text` contains an option such as `password=`.
pub fn has_password_option(text: &str) -> bool {
    text.rsplit('=').skip(1).any(is_password_key)
}

/// Returns `true` if `text` ends with the name of an option that holds a password.
pub fn is_password_key(text: &str) -> bool {
    let text = text.trim_end().to_ascii_lowercase();
    ["password", "passwd", "pass", "pwd"].iter().any(|key| text.ends_with(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_shown_as_typed() {
        assert!(!shown("/run/db?dbpass=hunter2").contains("hunter2"));
        for path in ["/jobs//bypass=1", "./backup:db@2.sh", "/mail/to:ann@example.com"] {
            assert_eq!([shown(path), shown_argument(path)], [path, path]);
        }
    }

    #[test]
    fn a_drive_in_an_sqlite_address_is_not_taken_for_a_login() {
        for start in ["sqlite:", "sqlite://", "sqlite:///", "sqlite:file:///"] {
            for path in ["C:/data/shop.db", r"d:\Users\ann@example.com\My Files\shop.db"] {
                let url = format!("{start}{path}");
                assert_eq!([shown(&url), without_secrets(&url)], [&*url, &url]);
                for secret in ["?password=Z@Z", ";Password=Z", " postgres://me:Z@db"] {
                    assert!(!shown(&format!("{url}{secret}")).contains('Z'), "{url}{secret}");
                }
            }
        }
        assert_eq!(without_secrets("postgres://u:/Z@db"), "postgres://..@db");
    }

    #[test]
    fn no_part_of_a_misplaced_password_is_shown() {
        for text in
            ["u:Z@Z", "u：Z", "--auth u:Z", "/bin/a -pZ:Z", "/bin/a u:Z@db", "/a?pass=Z", "dbpass=Z:Z"]
        {
            assert!(!shown_argument(text).contains('Z'), "{text}");
        }
    }
}
