//! Cuts a page of an S3 listing down to the fields and names that the archive uses, before object_store
//! parses it. That library refuses the whole page for one name such as `a//b`. It also mistakes any other XML
//! document, or a truncated page without a continuation token, for the end of the listing.

use anyhow::{Context, ensure};
use object_store::path::Path;
use serde::{Deserialize, Serialize};

pub(super) const EMPTY: &str = "<ListBucketResult/>";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListBucketResult {
    #[serde(default)]
    contents: Vec<Object>,
    #[serde(default)]
    common_prefixes: Vec<Directory>,
    #[serde(default)]
    is_truncated: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_continuation_token: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    #[serde(default)]
    size: u64,
    #[serde(skip_deserializing, default = "any_time")]
    last_modified: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Directory {
    #[serde(default)]
    prefix: String,
}

fn any_time() -> String {
    "1970-01-01T00:00:00Z".to_owned()
}

fn is_path(name: &str) -> bool {
    Path::parse(name).is_ok_and(|path| path.as_ref() == name)
}

pub(super) fn sanitize(xml: &str) -> anyhow::Result<String> {
    let is_listing = ["ListBucket", "ListObjects"].iter().any(|root| xml.contains(root));
    ensure!(is_listing, "the answer is no S3 listing: {xml}");
    // A name may have a zero byte, which XML forbids.
    let xml = xml.replace("&#x0;", "//").replace("&#0;", "//");
    let mut page: ListBucketResult = quick_xml::de::from_str(&xml).context("the answer is no S3 listing")?;
    page.next_continuation_token
        .take_if(|token| token.is_empty() || page.is_truncated.eq_ignore_ascii_case("false"));
    ensure!(
        page.next_continuation_token.is_some() || !page.is_truncated.eq_ignore_ascii_case("true"),
        "the server cuts a listing short and gives no continuation token: the archive needs ListObjectsV2"
    );
    page.contents.retain(|object| is_path(&object.key));
    page.common_prefixes.retain(|Directory { prefix }| is_path(prefix.trim_suffix('/')));
    Ok(quick_xml::se::to_string(&page)?)
}
