//! The check that the macro puts before each `?` in the `pool` expression of a call with `once` and `retry`.

use std::{ops::ControlFlow, task::Poll};

use super::Attempts;
use crate::error::Error;

/// Returns the `operand` of a `?`. If that `?` would leave the function while an earlier attempt has an
/// unknown outcome, this returns the error of that attempt instead. The tuple prevents a warning about the
/// braces or parentheses that the user has written around the operand.
pub fn check_exit<T: Operand>((operand,): (T,), attempts: &mut Attempts) -> Result<T, Error> {
    if operand.exits() { attempts.finish(Ok(operand)) } else { Ok(operand) }
}

/// A type that `?` accepts. The standard library's trait `Try` is not stable.
pub trait Operand {
    /// Returns whether a `?` after this value leaves the function.
    fn exits(&self) -> bool;
}

impl<T, E> Operand for Result<T, E> {
    fn exits(&self) -> bool {
        self.is_err()
    }
}

impl<T> Operand for Option<T> {
    fn exits(&self) -> bool {
        self.is_none()
    }
}

impl<B, C> Operand for ControlFlow<B, C> {
    fn exits(&self) -> bool {
        self.is_break()
    }
}

impl<T, E> Operand for Poll<Result<T, E>> {
    fn exits(&self) -> bool {
        matches!(self, Poll::Ready(Err(_)))
    }
}

impl<T, E> Operand for Poll<Option<Result<T, E>>> {
    fn exits(&self) -> bool {
        matches!(self, Poll::Ready(Some(Err(_))))
    }
}
