//! Vouchers: how a machine becomes a member without an operator. [`config::vouch`] has the rules.
//!
//! | module | owns |
//! |---|---|
//! | [`issuer`] | a member's answer to a request, and the records of its refusals |
//! | [`own`] | the voucher of this machine |
//! | [`closing`] | how the node of an open fabric learns that the others have closed it |

pub(crate) mod closing;
pub(crate) mod issuer;
pub(crate) mod own;
