//! Handles files of certificates and keys as editors and other tools save them.

use std::path::Path;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns `true` if `value`, which should be the path of a PEM file, is the content of such a file in any
/// encoding. A message must not repeat that value, because it may be a private key.
pub fn is_pem_content(value: &str) -> bool {
    /// The start of a BEGIN line in base64, which is how Kubernetes shows a secret.
    const ENCODED_BEGIN: &str = "LS0tLS1CRUdJT";

    value.contains("-----BEGIN")
        || value.contains(ENCODED_BEGIN)
        || may_be_encoded_key(value) && !Path::new(value).exists()
}

/// Returns `true` if `value` looks more like a key in base64 or in hexadecimal than like a path.
fn may_be_encoded_key(value: &str) -> bool {
    /// A longer value counts as content, however it starts.
    const LONGEST_PATH: usize = 255;
    /// The length of a 256-bit key in base64.
    const SHORTEST_KEY: usize = 43;

    // Tools break the text into lines, and the parser of an address turns `+` into a blank.
    let is_encoding = |c: char| c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || "+/=-_:".contains(c);
    let is_key = |run: &str| {
        let is_base64 = run.contains(char::is_uppercase) && run.contains(char::is_lowercase);
        let is_hexadecimal = run.chars().filter(char::is_ascii_alphabetic).all(|c| c.is_ascii_hexdigit());
        run.len() >= SHORTEST_KEY && (is_base64 || is_hexadecimal)
    };

    let is_path =
        value.starts_with(['/', '.', '~']) || [".crt", ".key", ".pem"].iter().any(|end| value.ends_with(end));
    value.len() > LONGEST_PATH || !is_path && value.split(|c| !is_encoding(c)).any(is_key)
}

/// Removes the byte order mark from the start of each line. A bundle has one mark for each file that was
/// appended to it.
pub fn without_byte_order_marks(content: &[u8]) -> Vec<u8> {
    lines(content).flat_map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)).copied().collect()
}

/// Explains why a PEM parser would miss the certificates or the key in `content`. The text quotes nothing,
/// because the file may contain a key.
pub fn pem_mistake(content: &[u8]) -> Option<&'static str> {
    let has_line = |start: &str| lines(content).any(|line| line.starts_with(start.as_bytes()));
    if has_line("\u{feff}-----BEGIN") {
        return Some("it has a byte order mark; save it as UTF-8 without that mark");
    }
    if has_line("-----BEGIN") {
        return None;
    }

    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(byte);
    Some(match content.trim_ascii() {
        [] => "it is empty",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is in UTF-16; save it as UTF-8 without a byte order mark",
        text if text.iter().all(is_base64) => {
            "it is in base64 without a BEGIN line; decode it with `base64 -d`, or restore its BEGIN and END lines"
        }
        // This is the tag of an ASN.1 sequence.
        [0x30, ..] => "it is in a binary format such as DER or PKCS #12; convert it to PEM with openssl",
        _ => "it is not in PEM format, because no line starts with five dashes and BEGIN",
    })
}

fn lines(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| matches!(byte, b'\n' | b'\r'))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn the_path_of_a_missing_file_is_not_taken_for_a_key() {
        for path in [
            "/Users/Ann/Library/Application Support/Shop/Certificates/client-key",
            "../Secrets/Production/PaymentService/Certificates/client.key",
            "Secrets/Production/PaymentService/Certificates/client.key",
            "C:/ProgramData/PaymentService/Production/Certificates/client.pem",
            "config/secrets/production-2/payment-service/tls/client.key",
            r"C:\ProgramData\PaymentService\Production\Certificates\client.key",
        ] {
            assert!(!is_pem_content(path), "{path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default()
        })]

        #[test]
        fn every_mark_in_a_bundle_is_found_and_removed(
            saved in "(\u{feff}?-----BEGIN A-----\r?\n[A-Za-z]{0,9}\n-----END A-----\r?\n){1,3}",
        ) {
            let clean = saved.replace('\u{feff}', "");
            prop_assert_eq!(without_byte_order_marks(saved.as_bytes()), clean.as_bytes());
            prop_assert_eq!(pem_mistake(saved.as_bytes()).is_none(), saved == clean);
        }

        #[test]
        fn random_bytes_are_not_taken_for_pem(content: Vec<u8>) {
            prop_assert!(pem_mistake(&content).is_some());
        }
    }
}
