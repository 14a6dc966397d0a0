//! An address with a typing mistake works like the clean one, or its error names the mistake. No
//! address gets its password into an error, a log or a `Debug` output.

use std::fmt::Write;

use zklock::{Error, Locks};
use zklock_fixtures::log;
use zklock_testkit::{Folder, Postgres};

#[tokio::test]
async fn blanks_and_an_upper_case_scheme_lead_to_the_same_locks() {
    let folder = Folder::create("typed").unwrap();
    let postgres = Postgres::shared().await.unwrap().create_database("typed").await.unwrap();
    for clean in [format!("sqlite:{}", folder.path().join("z.db").display()), postgres] {
        let holder = Locks::connect(&clean).await.unwrap();
        let _guard = holder.mutex("/a").timeout(None).acquire().await.unwrap();
        let (scheme, rest) = clean.split_once(':').unwrap();
        for typed in
            [format!("{clean}\n"), format!(" {clean} \r\n"), format!("{}:{rest}", scheme.to_uppercase())]
        {
            let other = Locks::connect(&typed).await.unwrap();
            assert_eq!(other.inspect("/a").await.unwrap().len(), 1, "{typed:?}");
            other.close().await;
        }
    }
}

/// Trimming the address would select another lock file than the one that has the locks.
#[cfg(unix)]
#[tokio::test]
async fn g01_the_name_of_an_existing_lock_file_is_not_trimmed() {
    let folder = Folder::create("line-break").unwrap();
    let file = folder.path().join("shop.db");
    let holder = Locks::connect(&format!("sqlite:{}%0A", file.display())).await.unwrap();
    let _guard = holder.mutex("/a").timeout(None).acquire().await.unwrap();

    for scheme in ["sqlite:", "sqlite:file:"] {
        let typed = format!("{scheme}{}\n", file.display());
        let advised = typed.replace('\n', "%0A");
        for error in [
            Locks::connect(&typed).await.unwrap_err(),
            Locks::builder(&typed).connect_lazy().unwrap_err(),
            Locks::builder(&typed).admin().unwrap_err(),
        ] {
            assert!(error.kind() == "config" && error.to_string().contains(&advised), "{error}");
        }
        assert_eq!(Locks::connect(&advised).await.unwrap().inspect("/a").await.unwrap().len(), 1);
    }
}

#[test]
fn the_error_names_the_mistake() {
    for (url, advice) in [
        ("jdbc:postgresql://127.0.0.1/shop", "`jdbc:`"),
        ("postgresql+asyncpg://127.0.0.1/shop", "`+asyncpg`"),
        ("./x.db", "\"sqlite:./x.db\""),
        ("data/shop.sqlite3", "\"sqlite:data/shop.sqlite3\""),
        ("sqlite3:x.db", "`sqlite:`"),
        ("postgres:/127.0.0.1/shop", "two slashes"),
        ("\"mysql://127.0.0.1/shop\"", "quotes"),
        ("host=127.0.0.1 dbname=shop", "`key=value`"),
        (" \n", "empty"),
    ] {
        let error = Locks::builder(url).connect_lazy().unwrap_err();
        assert!(matches!(&error, Error::Config { reason, .. } if reason.contains(advice)), "{url}: {error}");
    }
}

/// Neither `admin` nor a refused address opens a connection.
#[test]
fn a_lost_tls_mode_is_refused_unless_the_server_is_on_this_machine() {
    for (form, cause) in [
        ("postgres://app:hunter2@HOST/shop&sslmode=require", "wrong separator"),
        ("postgres://HOST/shop?password=hunter2 sslmode=require", "wrong separator"),
        ("mysql://app:hunter2@HOST/shop?ssl-mode=required&ssl-mode=preferred", "replaces a stronger one"),
    ] {
        let error = Locks::builder(&form.replace("HOST", "db.invalid")).admin().unwrap_err();
        let text = error.to_string();
        assert!(error.kind() == "config" && text.contains(cause) && !text.contains("hunter2"), "{text}");

        Locks::builder(&form.replace("HOST", "127.0.0.1")).admin().unwrap();
    }
}

#[tokio::test]
async fn a_password_is_never_shown() {
    log::start();
    let host = format!("127.0.0.1:{}", Postgres::shared().await.unwrap().port().unwrap());
    for url in [
        format!("{host},password=hunter2,ssl=True"),
        "host=127.0.0.1 password=hunter2".to_owned(),
        format!("Server={host};Pwd=hunter2;"),
        format!("jdbc:postgresql://{host}/nowhere?user=me&password=hunter2"),
        format!("postgres://me:hunter2@{host}/nowhere"),
        format!("postgres://{host}/nowhere?password=x@hunter2"),
        format!("postgres://{host}/nowhere?Password=hunter2&sslpassword=hunter2"),
        format!("postgres://{host}/nowhere;password=hunter2"),
        format!("postgres://{host}/nowhere?sslmode=disable;password=hunter2"),
        format!("postgres://postgres:x@{host}/hunter2@{host}/nowhere"),
        format!("zk://{host}/shop?password=x@hunter2"),
    ] {
        let mut text = format!("{:?}", Locks::builder(&url));
        let error = Locks::connect(&url).await.unwrap_err();
        write!(text, " {error} {error:?}").unwrap();
        assert!(!text.contains("hunter2"), "{text}");
    }
    assert_eq!(log::count(&["hunter2"]), 0);
}
