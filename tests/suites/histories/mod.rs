//! Records the operations of clients during faults. A checker decides whether a consistent store could have produced
//! these histories.

mod locking;
mod run;
mod serializable;
mod timestamps;
