//! The members that `CreateTable` and `UpdateTable` have in common, apart from keys and throughput.

use serde::Deserialize;
use serde_json::json;

use crate::error::{Error, Result};
use crate::request::RequestReader;
use crate::storage::{Database, StreamViewType};
use crate::table::{Table, TableSettings};

pub struct Options<'a> {
    stream: Option<StreamSpecification>,
    encryption: Option<Encryption<'a>>,
    table_class: Option<&'a str>,
    deletion_protection: Option<bool>,
}

#[derive(Clone, Copy)]
struct StreamSpecification {
    is_enabled: bool,
    view_type: Option<StreamViewType>,
}

#[derive(Clone, Copy)]
pub struct Encryption<'a> {
    is_enabled: bool,
    key: Option<&'a str>,
}

impl<'a> Options<'a> {
    pub fn read(request: &RequestReader<'a>) -> Self {
        let stream =
            request.structure("StreamSpecification", "StreamSpecification").optional().map(|stream| {
                let view_types = ["OLD_IMAGE", "KEYS_ONLY", "NEW_AND_OLD_IMAGES", "NEW_IMAGE"];
                let view_type = stream.string("StreamViewType").one_of(&view_types).optional();
                let view_type = view_type.and_then(|name| StreamViewType::deserialize(json!(name)).ok());
                StreamSpecification { is_enabled: stream.boolean("StreamEnabled").required(), view_type }
            });
        Self {
            stream,
            encryption: Encryption::read(request, "SSESpecification"),
            table_class: request
                .string("TableClass")
                .one_of(&["STANDARD", "STANDARD_INFREQUENT_ACCESS"])
                .optional(),
            deletion_protection: request.boolean("DeletionProtectionEnabled").optional(),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Self { stream: None, encryption: None, table_class: None, deletion_protection: None })
    }

    pub fn check_for_new_table(&self) -> Result<()> {
        match self.stream {
            Some(StreamSpecification { is_enabled: false, view_type: Some(_) }) => {
                Err(Error::invalid_parameter(
                    "Table is being created with a stream disabled, UpdateViewType should not be specified",
                ))
            }
            _ => Ok(()),
        }
    }

    pub fn apply(&self, db: &Database<'_>, table: &mut Table) -> Result<()> {
        let settings = &mut table.settings;
        settings.table_class = self.table_class.map(str::to_owned).or(settings.table_class.take());
        settings.deletion_protection = self.deletion_protection.unwrap_or(settings.deletion_protection);
        if let Some(encryption) = self.encryption {
            encryption.apply(db, settings)?;
        }
        match self.stream {
            None => Ok(()),
            Some(StreamSpecification { is_enabled: false, .. }) => db.disable_stream(table),
            Some(_) if table.stream.as_ref().is_some_and(|stream| stream.is_enabled()) => Err(
                Error::validation(format!("Table already has an enabled stream: TableName: {}", table.name)),
            ),
            Some(stream) => {
                db.enable_stream(table, stream.view_type.unwrap_or(StreamViewType::NewAndOldImages))
            }
        }
    }
}

impl<'a> Encryption<'a> {
    pub fn read(request: &RequestReader<'a>, member: &'static str) -> Option<Self> {
        let encryption = request.structure(member, "SSESpecification").optional()?;
        encryption.string("SSEType").one_of(&["AES256", "KMS"]).optional();
        let key = encryption.string("KMSMasterKeyId").length(..=2048).optional();
        Some(Self { is_enabled: encryption.boolean("Enabled").optional().unwrap_or(false), key })
    }

    pub fn apply(self, db: &Database<'_>, settings: &mut TableSettings) -> Result<()> {
        let protection = &db.shared.protection;
        if !self.is_enabled && self.key.is_some() && !protection.is_lenient() {
            return Err(Error::invalid_parameter(
                "KMSMasterKeyId can not be specified unless Enabled is true",
            ));
        }
        if self.is_enabled {
            protection.check_encryption(self.key).map_err(|error| Error::validation(error.to_string()))?;
        }
        let default_key = || protection.default_key_arn(db.region);
        settings.kms_key = self.is_enabled.then(|| self.key.map_or_else(default_key, str::to_owned));
        Ok(())
    }
}
