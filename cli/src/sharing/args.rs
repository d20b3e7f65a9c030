//! `elastickv-admin quota …`

use std::num::NonZeroU64;

use clap::{Args, Subcommand};

use crate::args::{ExpectArgs, SafetyOptions, sizes};

const LEGEND: &str = "\
A resource that has reached its quota refuses new data. Reads and deletes work.

  bucket:NAME  table:NAME  queue:NAME  redis/DATABASE
      one resource
  bucket:PREFIX*  table:PREFIX*  queue:PREFIX*  redis/*
      the default for each matching resource, also for new ones
  kv:PREFIX*
      all gRPC keys with this prefix together

Examples:
  elastickv-admin quota set 'bucket:*' 10GiB
  elastickv-admin quota set bucket:photos 50GiB
  elastickv-admin quota list";

#[derive(Subcommand, Debug, Clone)]
#[command(after_help = LEGEND)]
pub enum QuotaCommand {
    /// List the quotas and their usage, the fullest first
    #[command(after_help = "\
Without the role admin, the list has only the resources that you may read. It omits empty Redis databases that have only the default.

Examples:
  elastickv-admin quota list")]
    List,
    /// Set the quota of a resource, or the default for many
    #[command(after_help = LEGEND)]
    Set {
        #[command(flatten)]
        quota: QuotaArgs,
        /// Stored size of one replica, such as 500MiB or 10GiB
        #[arg(value_parser = quota_size)]
        size: NonZeroU64,
    },
    /// Remove a quota; a matching default then applies
    #[command(after_help = "Examples:\n  elastickv-admin quota remove bucket:photos")]
    Remove(QuotaArgs),
}

impl QuotaCommand {
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        match self {
            Self::Set { quota, .. } | Self::Remove(quota) => Some(SafetyOptions::of_many(&quota.expect)),
            Self::List => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct QuotaArgs {
    /// A resource such as bucket:photos, 'table:shop-*', redis/0 or 'kv:prices/*'
    pub resource: String,
    #[command(flatten)]
    pub expect: ExpectArgs,
}

fn quota_size(text: &str) -> Result<NonZeroU64, String> {
    sizes::size(text).ok_or_else(|| format!("{text:?} is not a size above zero, such as 500MiB or 10GiB"))
}
