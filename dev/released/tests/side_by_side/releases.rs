//! The releases that this binary links: the last one, and with the feature `all-releases` the older ones.

pub(crate) use zklock_ce526ce as last_zklock;

pub(crate) use crate::versions::vce526ce as last;

/// Calls `$each!(module, crate, arguments..)` once for each linked release, where `module` is the release's
/// module in `versions`.
///
/// 6e8f078 is left out, because it lacks most features. The tests that can use it name it themselves.
macro_rules! linked_releases {
    ($each:ident $(, $argument:tt)*) => {
        #[cfg(feature = "all-releases")]
        older_releases!($each $(, $argument)*);
        $each!(vce526ce, zklock_ce526ce $(, $argument)*);
    };
}

#[cfg(feature = "all-releases")]
macro_rules! older_releases {
    ($each:ident $(, $argument:tt)*) => {
        $each!(v5800c38, zklock_5800c38 $(, $argument)*);
        $each!(v16cb9a2, zklock_16cb9a2 $(, $argument)*);
        $each!(v16f22fa, zklock_16f22fa $(, $argument)*);
        $each!(v8911db0, zklock_8911db0 $(, $argument)*);
        $each!(v345a5cc, zklock_345a5cc $(, $argument)*);
        $each!(vf9b4b86, zklock_f9b4b86 $(, $argument)*);
        $each!(v10cb625, zklock_10cb625 $(, $argument)*);
        $each!(vac175ee, zklock_ac175ee $(, $argument)*);
        $each!(v851b765, zklock_851b765 $(, $argument)*);
        $each!(v40e52b8, zklock_40e52b8 $(, $argument)*);
    };
}

/// Imports a release's module in `versions` as `old`, and its crate as `old_zklock`. If that release is not
/// linked, the last release takes its place.
macro_rules! use_release_or_last {
    ($version:ident, $zklock:ident) => {
        #[cfg(not(feature = "all-releases"))]
        use crate::releases::{last as old, last_zklock as old_zklock};
        #[cfg(feature = "all-releases")]
        use {crate::versions::$version as old, $zklock as old_zklock};
    };
}

/// Returns the names of today's version and of the linked releases, as a child process expects them.
pub(crate) fn linked_versions() -> Vec<&'static str> {
    let mut names = vec!["new"];
    macro_rules! add {
        ($version:ident, $zklock:ident) => {
            names.push(stringify!($version))
        };
    }
    linked_releases!(add);
    names
}
