//! The shapes of `blocking` functions.

use std::{fmt::Display, rc::Rc};

use zklock::{Error, Locks, zk_lock};

struct Shelf {
    locks: Locks,
    names: Vec<String>,
}

impl Shelf {
    #[zk_lock(path = "/shelf/{name}", locks = self.locks, timeout = "1m", blocking)]
    fn add(&mut self, mut name: String) -> Result<&mut String, Error> {
        name.push('!');
        self.names.push(name);
        Ok(self.names.last_mut().unwrap())
    }

    #[zk_lock(path = "/shelf", locks = self.locks, timeout = None::<std::time::Duration>, blocking)]
    fn into_names(self) -> Result<impl Iterator<Item = Rc<str>>, Error> {
        Ok(self.names.into_iter().map(Rc::from))
    }
}

trait Describe {
    fn locks(&self) -> &Locks;

    #[zk_lock(path = "/items/{item}", locks = self.locks(), timeout = "1m", blocking(reentrant))]
    fn parse<T: Display>(&self, item: &T, depth: u32) -> Result<u32, Box<dyn std::error::Error>> {
        if depth > 0 {
            return self.parse(item, depth - 1);
        }
        Ok(item.to_string().parse()?)
    }
}

impl Describe for Shelf {
    fn locks(&self) -> &Locks {
        &self.locks
    }
}

#[test]
fn methods_can_borrow_consume_and_recurse() {
    let mut shelf = Shelf { locks: Locks::memory(), names: Vec::new() };
    shelf.add("tea".to_owned()).unwrap().push('?');
    assert_eq!(shelf.parse(&7, 3).unwrap(), 7);
    assert!(shelf.parse(&"seven", 0).unwrap_err().is::<std::num::ParseIntError>());
    assert_eq!(shelf.into_names().unwrap().collect::<Vec<_>>(), [Rc::<str>::from("tea!?")]);
}

#[test]
fn a_function_without_a_result_uses_on_error() {
    #[tracing::instrument(skip_all)]
    #[zk_lock(path = "/count", locks = locks, timeout = "none", on_error = drop, blocking)]
    fn count(locks: &Locks, calls: &mut u32) {
        *calls += 1;
    }

    let (locks, mut calls) = (Locks::memory(), 0);
    count(&locks, &mut calls);
    zklock::blocking::wait(locks.close());
    count(&locks, &mut calls);
    assert_eq!(calls, 1);
}
