//! Versions 1 to 4 of the protocol, as the releases up to 0.3.0 speak them. Their bytes never change.
//!
//! Each version has only added variants, so the types of version 4 read all of them. Where a type inside has the released
//! bytes, this folder uses it. `proto/tests/wire/` has bytes of each variant, and fails if such a type changes. Then copy
//! the old type here, and convert it.
//!
//! A new option or request needs no change here. If a released node would have to know it, the request is refused.

mod admin;
mod request;
mod response;

pub(super) use self::{
    request::{decode_request, encode_request},
    response::{decode_response, encode_response},
};
use crate::{Hlc, NodeId, Token};

/// The last version in this folder.
pub(super) const LAST: u32 = 4;

/// A token that has seen this node belongs to a session that uses counters, sets or maps. No real node has this id.
const TYPES_MARK: NodeId = NodeId(0);

/// Marks a token of a session that uses counters, sets or maps. Exported sessions have this form, too.
pub fn add_types_mark(token: &mut Token) {
    token.seen.insert(0, (TYPES_MARK, Hlc(1)));
}

/// Removes the mark of [`add_types_mark`], and returns whether the token had it.
pub fn take_types_mark(token: &mut Token) -> bool {
    let before = token.seen.len();
    token.seen.retain(|(node, _)| *node != TYPES_MARK);
    token.seen.len() < before
}

/// Converts between two enums. The listed variants have the same fields in both, and the arms convert the others.
macro_rules! convert {
    ($value:expr, $from:ident => $to:ident, { $($arms:tt)* }, [$($variant:ident $fields:tt,)*]) => {
        match $value {
            $($from::$variant $fields => $to::$variant $fields,)*
            $($arms)*
        }
    };
}

use convert;
