use anyhow::Result;
use axum::{
    Json,
    extract::FromRequestParts,
    http::{Request, StatusCode},
};
use zklock::{Error, IdempotencyKey, Locks, zk_lock};

async fn extract(headers: &[&[u8]]) -> Result<IdempotencyKey, Error> {
    let request =
        headers.iter().fold(Request::builder(), |request, &key| request.header("idempotency-key", key));
    IdempotencyKey::from_request_parts(&mut request.body(()).expect("a request").into_parts().0, &()).await
}

#[tokio::test]
async fn a_request_needs_exactly_one_valid_key() -> Result<()> {
    assert_eq!(extract(&[&[b'k'; 255]]).await?.to_string(), "k".repeat(255));
    let invalid: [&[&[u8]]; 5] = [&[], &[b""], &[b" \t"], &[&[b'k'; 256]], &[b"a", b"b"]];
    for headers in invalid {
        let (status, text): (StatusCode, String) = extract(headers).await.unwrap_err().into();
        assert!(status == 400 && text.contains("Idempotency-Key"), "{headers:?}: {status} {text}");
    }
    // These are all bytes that a header can contain.
    for byte in [b'\t'].into_iter().chain(b' '..=b'~').chain(0x80..=0xff) {
        let header = [b'a', byte, b'z'];
        let key = extract(&[&header]).await.ok().map(|key| key.to_string().into_bytes());
        assert_eq!(key, (b' '..=b'~').contains(&byte).then(|| header.to_vec()));
    }
    Ok(())
}

#[zk_lock(path = ["/secret/{seat}" for seat in &seats], wait = "0s", locks = locks)]
async fn reserve<E: From<Error>>(locks: &Locks, Json(seats): Json<Vec<String>>) -> Result<(), E> {
    Ok(())
}

#[tokio::test]
async fn errors_that_the_request_causes_are_4xx_and_name_no_path() -> Result<()> {
    let locks = Locks::memory();
    let _held = locks.mutex("/secret/0").timeout(None).acquire().await?;
    let seats = |count: u32| (0..count).map(|seat| seat.to_string()).collect::<Vec<_>>();
    for (seats, status, kind) in [
        (seats(0), 400, "config"),
        (seats(1001), 400, "config"),
        (vec![" ".to_owned()], 400, "invalid path"),
        (seats(1), 423, "busy"),
    ] {
        assert_eq!(reserve::<Error>(&locks, Json(seats.clone())).await.unwrap_err().kind(), kind);
        assert_eq!(reserve::<StatusCode>(&locks, Json(seats.clone())).await.unwrap_err(), status);
        let pair: (StatusCode, String) = reserve(&locks, Json(seats)).await.unwrap_err();
        assert!(pair.0 == status && !pair.1.contains("secret"), "{pair:?}");
    }
    Ok(())
}
