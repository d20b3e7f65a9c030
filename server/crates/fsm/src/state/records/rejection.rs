//! A rejection is stored as a code and its numeric parameters, which are called *facts*. The error text is
//! not stored.
//!
//! Error texts can change between versions. If the texts were stored, replicas of different versions would
//! store different records.

use elastickv_types::{FullNodeId, KeyId, LocalEpoch, LogId, LogIndex, OperationId, Purpose, Term};

use super::wire;
use crate::codec::fields::FieldResult;
use crate::command::{OperationKind, ReasonText, RefusalName, UnixMillis};
use crate::state::{KeyState, Rejection, RequiredKeyState};

const REFUSED: u32 = 13;
const UNKNOWN: &str = "has an unknown rejection";

/// Defines the code of each rejection and the order of its parameters. The codes and the order never change.
macro_rules! stored_rejections {
    ($($code:literal $name:ident($($fact:ident),*);)*) => {
        impl Rejection {
            /// The number that identifies the rejection in records and answers.
            pub fn code(&self) -> u32 {
                match self {
                    Rejection::Refused { .. } => REFUSED,
                    $(Rejection::$name { .. } => $code,)*
                }
            }

            /// The machine-readable name.
            pub fn name(&self) -> &str {
                match self {
                    Rejection::Refused { name, .. } if name.as_str().is_empty() => "Refused",
                    Rejection::Refused { name, .. } => name.as_str(),
                    $(Rejection::$name { .. } => stringify!($name),)*
                }
            }
        }

        fn put_facts(rejection: &Rejection, facts: &mut Vec<u64>) {
            match rejection {
                Rejection::Refused { .. } => {}
                $(Rejection::$name { $($fact),* } => { $($fact.put(facts);)* })*
            }
        }

        fn take_facts(code: u32, facts: &mut Facts<'_>) -> FieldResult<Rejection> {
            Ok(match code {
                $($code => Rejection::$name { $($fact: Fact::take(facts)?),* },)*
                _ => return Err(UNKNOWN),
            })
        }
    };
}

stored_rejections! {
    1 NotControlGroup();
    2 LocalEpochRollback(key, node, proposed, last);
    3 NodeIdCollision(key, node, holder);
    4 OperationRunning(running, kind, begun);
    5 OperationNotRunning(operation);
    6 OperationIdExpired(operation);
    7 OperationIdUntimed(operation);
    8 OperationIdAhead(operation, created, at);
    9 OperationIdReused(operation, kind);
    10 StepNotOfOperation(kind);
    11 DeadlineNotReached(deadline, at);
    12 DeadlinePassed(deadline);
    14 MembershipChanged(named, effective);
    15 NotBootstrapped();
    16 BootstrappedOtherwise(first);
    17 UnknownKey(key);
    18 KeyIdUsed(key);
    19 KeyStateWrong(key, wanted, found);
    20 KeyPurposeWrong(key, found);
    21 CloseIndexWrong(key, closed, named);
    22 NotInKeyFloor(key);
    23 FloorHoldsOwnKey(key);
    24 RewrapIncomplete(key);
    25 RewrapTwice(key);
    26 CommitmentWrong(key);
    27 TooManyKeys(key);
    28 CreatedTooLate(key, created);
    29 FloorBeforeCutover();
    30 RowsNotSealed();
    31 JobRunning(job, begun);
    32 UnknownJob(job);
    33 JobOver(job, since);
}

pub fn to_wire(rejection: &Rejection) -> wire::Refusal {
    let (name, text) = match rejection {
        Rejection::Refused { name, text } => (name.as_str().to_owned(), text.as_str().to_owned()),
        _ => Default::default(),
    };
    let mut facts = Vec::new();
    put_facts(rejection, &mut facts);
    wire::Refusal { code: rejection.code(), facts, text, name }
}

pub fn from_wire(raw: &wire::Refusal) -> FieldResult<Rejection> {
    let text = ReasonText::new(raw.text.clone()).ok_or("has a rejection text that is too long")?;
    let name = RefusalName::new(raw.name.clone()).ok_or("has a rejection name that is too long")?;
    if raw.code == REFUSED && raw.facts.is_empty() {
        return Ok(Rejection::Refused { name, text });
    }
    if !text.as_str().is_empty() || !name.as_str().is_empty() {
        return Err("has an unexpected rejection text");
    }
    let mut facts = raw.facts.iter();
    let rejection = take_facts(raw.code, &mut facts)?;
    if facts.next().is_some() { Err(UNKNOWN) } else { Ok(rejection) }
}

type Facts<'a> = std::slice::Iter<'a, u64>;

/// A parameter of a rejection. It is stored as one or more numbers.
trait Fact: Sized {
    fn put(&self, facts: &mut Vec<u64>);
    fn take(facts: &mut Facts<'_>) -> FieldResult<Self>;
}

/// Implements [`Fact`] for types that are stored as one number.
macro_rules! number_facts {
    ($($type:ty: $to_number:expr, $from_number:expr;)*) => {$(
        impl Fact for $type {
            fn put(&self, facts: &mut Vec<u64>) {
                let to_number: fn(&Self) -> u64 = $to_number;
                facts.push(to_number(self));
            }

            fn take(facts: &mut Facts<'_>) -> FieldResult<Self> {
                let from_number: fn(u64) -> FieldResult<Self> = $from_number;
                from_number(next(facts)?)
            }
        }
    )*};
}

number_facts! {
    LogIndex: |index| index.get(), |raw| Ok(LogIndex::new(raw));
    UnixMillis: |time| time.get(), |raw| Ok(UnixMillis::new(raw));
    KeyId: |key| key.get().into(), |raw| KeyId::from_u32(to_u32(raw)?).ok_or("has key id 0");
    FullNodeId: |node| node.get(), |raw| FullNodeId::from_u64(raw).ok_or("has node id 0");
    LocalEpoch: |epoch| epoch.get().into(), |raw| LocalEpoch::from_wire(to_u32(raw)?)
        .map_err(|_| "has a local epoch of more than two bytes");
    OperationKind: |kind| kind.as_u32().into(), |raw| kind(to_u32(raw)?);
    Purpose: |purpose| purpose.as_u8().into(), |raw| purpose(to_u32(raw)?);
    RequiredKeyState: |state| *state as u64, |raw| RequiredKeyState::ALL
        .into_iter()
        .find(|state| *state as u64 == raw)
        .ok_or("requires an unknown key state");
}

impl Fact for OperationId {
    fn put(&self, facts: &mut Vec<u64>) {
        let whole = u128::from_be_bytes(*self.as_bytes());
        facts.extend([(whole >> 64) as u64, whole as u64]);
    }

    fn take(facts: &mut Facts<'_>) -> FieldResult<Self> {
        let (high, low) = (next(facts)?, next(facts)?);
        Ok(OperationId::from_bytes((u128::from(high) << 64 | u128::from(low)).to_be_bytes()))
    }
}

impl Fact for LogId {
    fn put(&self, facts: &mut Vec<u64>) {
        facts.extend([self.term.get(), self.index.get()]);
    }

    fn take(facts: &mut Facts<'_>) -> FieldResult<Self> {
        Ok(LogId::new(Term::new(next(facts)?), LogIndex::new(next(facts)?)))
    }
}

/// This parameter has a variable length, so it must be the last parameter of a rejection.
impl Fact for Option<LogId> {
    fn put(&self, facts: &mut Vec<u64>) {
        self.iter().for_each(|id| id.put(facts));
    }

    fn take(facts: &mut Facts<'_>) -> FieldResult<Self> {
        if facts.as_slice().is_empty() { Ok(None) } else { LogId::take(facts).map(Some) }
    }
}

/// This parameter has a variable length, so it must be the last parameter of a rejection.
impl Fact for KeyState {
    fn put(&self, facts: &mut Vec<u64>) {
        facts.push(self.as_u8().into());
        facts.extend(self.indexes().into_iter().flatten().map(LogIndex::get));
    }

    fn take(facts: &mut Facts<'_>) -> FieldResult<Self> {
        let state = to_u32(next(facts)?)?;
        let mut index = || facts.next().map(|raw| LogIndex::new(*raw));
        KeyState::of(state, index(), index()).ok_or("has an invalid key state")
    }
}

fn next(facts: &mut Facts<'_>) -> FieldResult<u64> {
    facts.next().copied().ok_or(UNKNOWN)
}

fn to_u32(raw: u64) -> FieldResult<u32> {
    u32::try_from(raw).map_err(|_| "has a value that is too large")
}

pub fn purpose(raw: u32) -> FieldResult<Purpose> {
    u8::try_from(raw).ok().and_then(Purpose::from_u8).ok_or("has an unknown purpose")
}

pub fn kind(raw: u32) -> FieldResult<OperationKind> {
    OperationKind::from_u32(raw).ok_or("has an unknown kind of operation")
}
