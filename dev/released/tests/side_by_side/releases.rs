//! The lists of releases. Each macro calls `$each!(module, crate, arguments..)` once for each of its
//! releases, where `module` is the release's module in `versions`.
//!
//! 6e8f078 is in no list, because it lacks most features. The tests that can use it name it themselves.

/// The last two releases.
macro_rules! recent_releases {
    ($each:ident $(, $argument:tt)*) => {
        $each!(vf9b4b86, zklock_f9b4b86 $(, $argument)*);
        $each!(v10cb625, zklock_10cb625 $(, $argument)*);
    };
}

/// The releases before the last two.
macro_rules! older_releases {
    ($each:ident $(, $argument:tt)*) => {
        $each!(v5800c38, zklock_5800c38 $(, $argument)*);
        $each!(v16cb9a2, zklock_16cb9a2 $(, $argument)*);
        $each!(v16f22fa, zklock_16f22fa $(, $argument)*);
        $each!(v8911db0, zklock_8911db0 $(, $argument)*);
        $each!(v345a5cc, zklock_345a5cc $(, $argument)*);
    };
}

/// The releases for the tests of stored formats, which always cover both lists.
macro_rules! every_release {
    ($($call:tt)*) => {
        older_releases!($($call)*);
        recent_releases!($($call)*);
    };
}

/// The releases for all other tests. `scripts/test-released --all` adds the older ones.
macro_rules! selected_releases {
    ($($call:tt)*) => {
        #[cfg(feature = "all-releases")]
        older_releases!($($call)*);
        recent_releases!($($call)*);
    };
}

/// Returns the names of today's version and of the selected releases, as a child process expects them.
pub(crate) fn selected_versions() -> Vec<&'static str> {
    let mut names = vec!["new"];
    macro_rules! add {
        ($version:ident, $zklock:ident) => {
            names.push(stringify!($version))
        };
    }
    selected_releases!(add);
    names
}
