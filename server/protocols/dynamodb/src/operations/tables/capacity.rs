//! Throughput settings. They are checked and reported as on AWS, so that deployment tools see what they have set.

use serde_json::json;

use super::description::seconds;
use crate::Json;
use crate::error::{Error, Result};
use crate::request::RequestReader;
use crate::table::Capacity;

pub const MEMBERS: [&str; 2] = ["ProvisionedThroughput", "OnDemandThroughput"];
const PROVISIONED: [&str; 2] = ["ReadCapacityUnits", "WriteCapacityUnits"];
const ON_DEMAND: [&str; 2] = ["MaxReadRequestUnits", "MaxWriteRequestUnits"];
const WARM: [&str; 2] = ["ReadUnitsPerSecond", "WriteUnitsPerSecond"];
const INITIAL_WARM_UNITS: [i64; 2] = [12_000, 4_000];
const MAX_UNITS: i64 = 1_000_000_000_000;
/// Removes an on-demand limit.
const UNLIMITED: i64 = -1;
const DAY_MS: u64 = 24 * 3600 * 1000;

#[derive(Default)]
pub struct CapacityChange {
    pub provisioned: Option<[i64; 2]>,
    max_on_demand: [Option<i64>; 2],
    warm: [Option<i64>; 2],
}

/// The table or the index whose capacity changes.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub index: Option<&'a str>,
    pub is_provisioned: bool,
    /// `None` if the subject is new.
    pub changed_ms: Option<u64>,
}

/// Returns whether the billing mode is `PROVISIONED`.
pub fn read_billing_mode(request: &RequestReader<'_>, member: &'static str) -> Option<bool> {
    request
        .string(member)
        .one_of(&["PROVISIONED", "PAY_PER_REQUEST"])
        .optional()
        .map(|mode| mode == "PROVISIONED")
}

impl CapacityChange {
    pub fn read(request: &RequestReader<'_>, [provisioned, on_demand]: [&'static str; 2]) -> Self {
        let provisioned = request.structure(provisioned, "ProvisionedThroughput").optional().map(|units| {
            // AWS reports the write units first.
            let write = units.long(PROVISIONED[1]).range(1..).required();
            [units.long(PROVISIONED[0]).range(1..).required(), write]
        });
        let pair = |member, shape, names: [&'static str; 2]| {
            let units = request.structure(member, shape).optional();
            names.map(|name| units.as_ref()?.long(name).optional())
        };
        let max_on_demand = pair(on_demand, "OnDemandThroughput", ON_DEMAND);
        Self { provisioned, max_on_demand, warm: pair("WarmThroughput", "WarmThroughput", WARM) }
    }

    pub fn is_empty(&self) -> bool {
        (self.provisioned, self.max_on_demand, self.warm) == Default::default()
    }

    /// The checks that do not need the table. `is_provisioned` is `None` if the billing mode is not known yet.
    pub fn check_provisioned(&self, index: Option<&str>, is_provisioned: Option<bool>) -> Result<()> {
        let Some(units) = self.provisioned else { return Ok(()) };
        if is_provisioned == Some(false) {
            let reason = match index {
                Some(name) => format!("ProvisionedThroughput should not be specified for index: {name}"),
                None => "Neither ReadCapacityUnits nor WriteCapacityUnits can be specified".to_owned(),
            };
            return Err(Error::invalid_parameter(format_args!(
                "{reason} when BillingMode is PAY_PER_REQUEST"
            )));
        }
        match PROVISIONED.iter().zip(units).find(|(_, units)| *units > MAX_UNITS) {
            Some((name, units)) => {
                Err(Error::validation(format!("Given value {units} for {name} is out of bounds")))
            }
            None => Ok(()),
        }
    }

    pub fn apply(&self, capacity: &mut Capacity, subject: Subject<'_>) -> Result<()> {
        self.check_provisioned(subject.index, Some(subject.is_provisioned))?;
        self.check_on_demand(subject)?;
        if let (Some(old), Some(new), Some(now_ms)) =
            (capacity.provisioned, self.provisioned, subject.changed_ms)
        {
            if old.iter().zip(&new).any(|(old, new)| new > old) {
                capacity.increased_ms = Some(now_ms);
            }
            if old.iter().zip(&new).any(|(old, new)| new < old) {
                capacity.decreases = decreases_today(capacity, now_ms).saturating_add(1);
                capacity.decreased_ms = Some(now_ms);
            }
        }
        capacity.provisioned = self.provisioned.or(capacity.provisioned).filter(|_| subject.is_provisioned);
        for (limit, new) in capacity.max_on_demand.iter_mut().zip(self.max_on_demand) {
            *limit = new.or(*limit).filter(|units| *units != UNLIMITED && !subject.is_provisioned);
        }
        capacity.warm.iter_mut().zip(self.warm).for_each(|(units, new)| *units = new.or(*units));
        Ok(())
    }

    fn check_on_demand(&self, Subject { index, is_provisioned, changed_ms }: Subject<'_>) -> Result<()> {
        let subject = index.map_or("table".to_owned(), |name| format!("index {name}"));
        for (name, units) in ON_DEMAND.iter().zip(self.max_on_demand) {
            let Some(units) = units else { continue };
            if is_provisioned {
                let (article, stop) = if changed_ms.is_some() { ("the ", "") } else { ("", ".") };
                return Err(Error::invalid_parameter(format_args!(
                    "{name} for OnDemandThroughput cannot be specified when {article}table BillingMode is \
                     PROVISIONED{stop}"
                )));
            }
            if units < 1 && (units != UNLIMITED || changed_ms.is_none()) {
                return Err(Error::invalid_parameter(format_args!(
                    "Requested {name} for OnDemandThroughput for {subject} is outside of valid range"
                )));
            }
        }
        let mut warm = WARM.iter().zip(self.warm).zip(INITIAL_WARM_UNITS);
        match warm
            .find(|((_, units), initial)| !is_provisioned && units.is_some_and(|units| units < *initial))
        {
            Some(((name, _), _)) => Err(Error::invalid_parameter(format_args!(
                "Requested {name} for WarmThroughput for {subject} is lower than initial throughput for OnDemand"
            ))),
            None => Ok(()),
        }
    }
}

fn decreases_today(capacity: &Capacity, now_ms: u64) -> u32 {
    if capacity.decreased_ms.is_some_and(|ms| ms / DAY_MS == now_ms / DAY_MS) {
        capacity.decreases
    } else {
        0
    }
}

pub fn describe_provisioned(capacity: &Capacity, now_ms: u64) -> Json {
    let [read, write] = capacity.provisioned.unwrap_or_default();
    json!({
        "ReadCapacityUnits": read,
        "WriteCapacityUnits": write,
        "NumberOfDecreasesToday": decreases_today(capacity, now_ms),
        "LastIncreaseDateTime": capacity.increased_ms.map(seconds),
        "LastDecreaseDateTime": capacity.decreased_ms.map(seconds),
    })
}

pub fn describe_on_demand(capacity: &Capacity) -> Option<Json> {
    (capacity.max_on_demand != [None; 2]).then(|| ON_DEMAND.into_iter().zip(capacity.max_on_demand).collect())
}

/// Terraform waits until this member is active, even if its configuration does not mention warm throughput.
pub fn describe_warm(capacity: &Capacity) -> Json {
    let [read, write] = capacity.warm;
    let initial = capacity.provisioned.unwrap_or(INITIAL_WARM_UNITS);
    json!({
        "ReadUnitsPerSecond": read.unwrap_or(initial[0]),
        "WriteUnitsPerSecond": write.unwrap_or(initial[1]),
        "Status": "ACTIVE",
    })
}
