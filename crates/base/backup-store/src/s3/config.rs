//! The settings of an S3 server.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::AccessKey;

/// How to reach an S3 server: the table `[backup.s3]`, and the same settings as flags.
#[derive(Debug, Clone, Default, Deserialize, Serialize, clap::Args)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct S3Config {
    /// URL of the S3 server [default: Amazon's endpoint for the region]
    #[arg(long = "s3-endpoint", value_name = "URL", env = "AWS_ENDPOINT_URL")]
    pub endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long = "s3-region", env = "AWS_REGION")]
    pub region: Option<String>,
    /// Access key in the format of ~/.aws/credentials [default: $AWS_ACCESS_KEY_ID and
    /// $AWS_SECRET_ACCESS_KEY]
    #[arg(long = "s3-credentials-file", value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// Get the access key from the IAM role of this EC2 instance
    #[arg(long = "s3-instance-role")]
    // Left out if false, because older versions reject the key whatever its value.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub instance_role: bool,
    /// CA certificates of the S3 server, in PEM [default: the system's]
    #[arg(long = "s3-ca-file", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Put the bucket's name into the endpoint's host name instead of its path
    #[arg(long = "s3-virtual-host")]
    pub virtual_host: bool,
    /// Replaces `credentials_file` if the settings come from the cluster and not from a machine's
    /// files.
    #[arg(skip)]
    #[serde(skip)]
    pub access_key: Option<AccessKey>,
    /// Replaces `ca_file` in the same case.
    #[arg(skip)]
    #[serde(skip)]
    pub ca_bundle: Option<String>,
}
