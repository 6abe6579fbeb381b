//! All users: stored in the key `users` of [`Database::SHARED`], and kept in memory for checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use tercet_commands::CommandError;
use tercet_common::{Database, UnixMillis};
use tercet_config::{CertifiedNames, Config, NameField};
use tercet_coordinator::document::Document;
use tercet_coordinator::pools::Pool;
use tercet_coordinator::{Busy, Coordinator, Loading, OpError};
use tercet_core::transactions::names;
use tercet_messaging::inbox::ReadRights;
use tercet_runner::Failure;
use tercet_table::{CommandTable, Entry};

use super::excerpt::{Names, Sections};
use super::format::{self, Directory, Stored};
use super::log::Log;
use super::user::hash;
use super::{DEFAULT_USER, Denial, PasswordSetting, Passwords, Request, SettingDates, User};
use crate::kept::KeptSettings;

/// How long a diagnostic request waits for the stored users.
pub const DIAGNOSTIC_WAIT: Duration = Duration::from_millis(500);

/// The most users. All are stored in one value, which each change copies.
const USERS_MAX: usize = 50_000;

/// How often the `password` setting is compared with the one in force.
const PASSWORD_INTERVAL: Duration = Duration::from_millis(200);

/// The shared handle by which logged-in clients hold their user. Changes to the user are made in
/// place, so it always has the latest rules.
pub struct Account {
    pub name: Bytes,
    user: RwLock<User>,
    /// Whether the user may do everything. This copy spares such a user's commands the lock and the
    /// search for their keys.
    is_unrestricted: AtomicBool,
}

impl Account {
    fn new(name: Bytes, user: User) -> Arc<Self> {
        Arc::new(Self { name, is_unrestricted: user.is_unrestricted().into(), user: user.into() })
    }

    fn set(&self, user: User) {
        let mut current = self.user.write();
        self.is_unrestricted.store(user.is_unrestricted(), Ordering::Release);
        *current = user;
    }

    pub fn user(&self) -> RwLockReadGuard<'_, User> {
        self.user.read()
    }

    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted.load(Ordering::Acquire)
    }

    /// Checks that this account's user may run the command `entry` with these words while `database` is
    /// selected, including its keys and channels.
    #[inline]
    pub fn check(&self, entry: &Entry, words: &[Bytes], database: Database) -> Result<(), Denial> {
        if self.is_unrestricted() { Ok(()) } else { self.user().check(&Request::new(entry, words, database)) }
    }
}

impl ReadRights for Account {
    fn may_read(&self, database: Option<Database>, key: &[u8]) -> bool {
        self.is_unrestricted() || self.user().may_read(database, key)
    }

    fn may_read_all(&self, database: Option<Database>) -> bool {
        self.is_unrestricted() || self.user().may_read_all(database)
    }
}

/// All ACL users of the cluster, as this frontend has them in memory.
///
/// Until [`Self::load`] has succeeded there is only `default`, as the `password` setting makes it.
/// The stored one may be stricter, so gateways must serve nothing but diagnostics until then.
pub struct Users {
    /// The commands that rules can name.
    table: &'static CommandTable,
    coordinator: Coordinator,
    /// The source of the `password` setting, which changes with its file.
    dates: RwLock<SettingDates>,
    /// The value of `password` that is in force. It is changed only while the lock `changing` is held.
    setting: RwLock<Option<PasswordSetting>>,
    /// The setting `tls-auth-clients-user`.
    name_field: NameField,
    /// The cluster's kept settings, which must fit before the users are loaded.
    kept: KeptSettings,
    /// The stored text that the accounts come from.
    stored: RwLock<Option<Bytes>>,
    default: Arc<Account>,
    accounts: RwLock<BTreeMap<Bytes, Arc<Account>>>,
    is_loaded: AtomicBool,
    digest: RwLock<String>,
    /// Held while the users are changed or reloaded, so that changes reach memory in the order in
    /// which they were stored.
    changing: Pool,
    log: Log,
}

impl Users {
    pub fn new(config: &Config, coordinator: Coordinator, table: &'static CommandTable) -> Self {
        let dates = SettingDates::now(config);
        let setting = dates.password();
        let default = User::unrestricted(setting.as_ref().map(|setting| setting.hash.clone()));
        let default = Account::new(DEFAULT_USER.into(), default);
        let accounts = RwLock::new([(default.name.clone(), default.clone())].into());
        Self {
            table,
            kept: KeptSettings::new(config, coordinator.clone()),
            coordinator,
            dates: dates.into(),
            setting: setting.into(),
            name_field: config.certificate_user,
            stored: RwLock::default(),
            default,
            accounts,
            is_loaded: false.into(),
            digest: RwLock::default(),
            changing: Pool::new(1, Busy::Definitions),
            log: Log::default(),
        }
    }

    /// Makes these the users of a frontend that was started with the settings `given`, which have these `dates`. Loading
    /// them then stores those settings with the cluster. Call it before the gateway has clients.
    pub fn begin(&self, given: Arc<Config>, dates: SettingDates) {
        *self.setting.write() = dates.password();
        self.kept.begin(given, dates.started_at);
        *self.dates.write() = dates;
    }

    /// Returns the facts about the passwords that `default` has at present.
    pub fn passwords(&self) -> Passwords {
        let setting = self.stored.read().as_deref().and_then(format::last_setting);
        let default = self.default.user();
        let hashes = default.password_hashes().map(str::to_owned).collect();
        Passwords { is_enabled: default.is_enabled(), hashes, setting }
    }

    pub fn kept(&self) -> &KeptSettings {
        &self.kept
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the account of the user `default`, which always exists.
    #[inline]
    pub fn default_account(&self) -> &Arc<Account> {
        &self.default
    }

    #[inline]
    pub fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    /// Returns a digest of the users in force. It is equal at two frontends if they have the same
    /// users.
    pub fn digest(&self) -> String {
        self.digest.read().clone()
    }

    /// Reads the stored users, unless that has been done. A new `password` setting is stored with them first, so that it
    /// also protects the data at a start that leaves it out.
    pub async fn load(&self) -> Result<(), Failure> {
        while !self.is_loaded() {
            self.kept.check().await?;
            let document = self.read().await?;
            let _alone = self.changing.enter_in_time().await?;
            if self.is_loaded() {
                break;
            }
            let (mut stored, mut text) = (self.decode(document.bytes.as_deref())?, document.bytes.clone());
            if self.kept.is_reset_due() {
                stored.reset_default(self.setting.read().as_ref());
            }
            if stored.is_changed && self.kept.has_begun() {
                let changed = text.insert(format::encode(&stored));
                if !document.replace(&self.coordinator, changed.clone()).await? {
                    continue;
                }
            }
            self.kept.note_users_stored().await?;
            self.install(&Names::new(), stored.users, text);
        }
        Ok(())
    }

    /// Reads the stored users unless that has been done. With `is_diagnostic` it gives up after
    /// [`DIAGNOSTIC_WAIT`], because a diagnostic request is served anyway.
    pub async fn load_for(&self, is_diagnostic: bool) -> Result<(), Failure> {
        match is_diagnostic {
            true => tokio::time::timeout(DIAGNOSTIC_WAIT, self.load())
                .await
                .map_err(|_| OpError::Loading(Loading::Users))?,
            false => self.load().await,
        }
    }

    /// Reads the stored users again and puts them into force, to pick up another frontend's
    /// changes.
    pub async fn refresh(self: &Arc<Self>) -> Result<(), Failure> {
        self.load().await?;
        let _alone = self.changing.enter_in_time().await?;
        let (document, this) = (self.read().await?, self.clone());
        let stored = document.bytes.clone();
        let decoded = tercet_runner::offload(move || {
            let (sections, names) = this.divide(document.bytes.as_deref(), Names::new());
            this.decode(Some(&sections.excerpt(&names))).map(|stored| (names, stored.users))
        });
        let (names, users) = decoded.await??;
        self.install(&names, users, stored);
        Ok(())
    }

    /// Gives each new `password` setting the effect that it would have at a start, for as long as it is polled. The
    /// password counts before it is stored, so an operator can log in to diagnose a cluster that is down.
    pub async fn follow_password(self: Arc<Self>) {
        let dates = self.dates.read().clone();
        let mut is_unstored = false;
        while let Some(setting) = dates.password() {
            if self.setting.read().as_ref().is_none_or(|known| known.hash != setting.hash) {
                let _alone = self.changing.enter().await;
                *self.setting.write() = Some(setting);
                let (text, this) = (self.stored.read().clone(), self.clone());
                // This text has been decoded before, and the setting affects no other user.
                if let Ok(Ok(mut stored)) =
                    tercet_runner::offload_patiently(move || this.decode(text.as_deref())).await
                {
                    self.default.set(stored.users.remove(DEFAULT_USER).unwrap_or_default());
                }
                is_unstored = self.is_loaded();
            }
            is_unstored = is_unstored && self.change(|_| Ok(())).await.is_err();
            tercet_os::beat::sleep(PASSWORD_INTERVAL).await;
        }
    }

    /// Changes the user `default` like [`Self::change_named`].
    pub async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        edit: impl FnOnce(&mut Directory) -> Result<T, CommandError> + Clone + Send + 'static,
    ) -> Result<T, Failure> {
        self.change_named(Names::new(), edit).await
    }

    /// Applies `edit` to the stored users, and puts the result into force once it is durable. It may look at and change
    /// only `default` and the users with these `names`.
    pub async fn change_named<T: Send + 'static>(
        self: &Arc<Self>,
        names: Names,
        edit: impl FnOnce(&mut Directory) -> Result<T, CommandError> + Clone + Send + 'static,
    ) -> Result<T, Failure> {
        self.load().await?;
        let _alone = self.changing.enter_in_time().await?;
        loop {
            let (document, this, names, edit) =
                (self.read().await?, self.clone(), names.clone(), edit.clone());
            // Thousands of users or rules take a while.
            let edited = tercet_runner::offload(move || {
                let (mut sections, names) = this.divide(document.bytes.as_deref(), names);
                let mut stored = this.decode(Some(&sections.excerpt(&names)))?;
                let output = stored.edit(UnixMillis::now(), edit)?;
                let (excerpt, before) = (format::encode(&stored), sections.len());
                sections.replace(&names, &excerpt);
                if sections.len() > before.max(USERS_MAX) {
                    return Err(CommandError::text(format!("ERR there can be at most {USERS_MAX} users")));
                }
                let text = sections.to_text();
                Ok((document, text, names, stored.users, output))
            });
            let (document, text, names, users, output) = edited.await??;
            if document.replace(&self.coordinator, text.clone()).await? {
                self.install(&names, users, Some(text));
                return Ok(output);
            }
        }
    }

    /// Makes `password` the only password of the user `default`, as the parameter `requirepass` does. An empty one
    /// lets that user log in without a password.
    pub async fn set_default_password(self: &Arc<Self>, password: Bytes) -> Result<(), Failure> {
        let rule = if password.is_empty() { "nopass".to_owned() } else { format!("#{}", hash(&password)) };
        let rules = ["resetpass".into(), rule.into()];
        let table = self.table;
        self.change(move |users| users.entry(DEFAULT_USER.into()).or_default().apply_all(table, &rules)).await
    }

    pub fn get(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.accounts.read().get(name).cloned()
    }

    /// Returns the accounts of all users, ordered by name.
    pub fn all(&self) -> Vec<Arc<Account>> {
        self.accounts.read().values().cloned().collect()
    }

    /// Returns the named user's account if it may log in with this password. Returns `None` if the
    /// user does not exist, is disabled, or has other passwords.
    pub fn authenticate(&self, name: &[u8], password: Option<&[u8]>) -> Option<Arc<Account>> {
        self.get(name).filter(|account| account.user().admits(password))
    }

    /// Whether a certificate with these names may log its client in. A standby passes on the names of all fields, and
    /// this frontend's setting chooses among them.
    pub fn trusts(&self, names: &CertifiedNames) -> bool {
        !names.in_field(self.name_field).is_empty()
    }

    /// Returns the account of the first enabled user that a verified certificate names, whatever its passwords are. If
    /// there is none, that is logged for the client that `client` describes. No certificate counts before the stored
    /// users are loaded.
    pub fn certify(&self, names: &CertifiedNames, client: impl FnOnce() -> String) -> Option<Arc<Account>> {
        if !self.trusts(names) || !self.is_loaded() {
            return None;
        }
        let names = names.in_field(self.name_field);
        let account =
            names.iter().filter_map(|name| self.get(name.as_bytes())).find(|it| it.user().is_enabled());
        if account.is_none() {
            self.log.certificate_failed(names[0].as_bytes(), client());
        }
        account
    }

    async fn read(&self) -> Result<Document, Failure> {
        Ok(Document::read(&self.coordinator, Database::SHARED, names::USERS).await?)
    }

    fn decode(&self, stored: Option<&[u8]>) -> Result<Stored, CommandError> {
        format::decode(self.table, stored.unwrap_or(format::EMPTY), self.setting.read().as_ref())
            .ok_or(CommandError::text("ERR the stored users are damaged or from a newer release"))
    }

    /// Divides a stored text, and adds the users that have to be decoded to `names`: those that differ from the ones in
    /// force, and `default`, which also depends on the `password` setting.
    fn divide<'a>(&self, text: Option<&'a [u8]>, mut names: Names) -> (Sections<'a>, Names) {
        let (sections, in_force) = (Sections::of(text.unwrap_or(format::EMPTY)), self.stored.read().clone());
        if in_force.as_deref() != text {
            names.extend(sections.differences(&Sections::of(in_force.as_deref().unwrap_or_default())));
        }
        names.insert(DEFAULT_USER.into());
        (sections, names)
    }

    /// Puts `users` into force, and deletes the other users of these `names`. All further ones stay as they are.
    fn install(&self, names: &Names, users: Directory, stored: Option<Bytes>) {
        let digest = hash(stored.as_deref().unwrap_or_default());
        let mut accounts = self.accounts.write();
        for deleted in
            names.iter().filter(|name| !users.contains_key(*name)).filter_map(|name| accounts.remove(name))
        {
            // A connection that still holds a deleted account can do nothing with it.
            deleted.set(User::default());
        }
        for (name, user) in users {
            match accounts.get(&name) {
                Some(account) => account.set(user),
                None => _ = accounts.insert(name.clone(), Account::new(name, user)),
            }
        }
        *self.digest.write() = digest;
        *self.stored.write() = stored;
        self.is_loaded.store(true, Ordering::Release);
    }

    /// Marks the users as loaded without reading them, for tests that count the operations of their
    /// engine.
    #[cfg(feature = "testing")]
    pub fn assume_none_are_stored(&self) {
        self.is_loaded.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_refused_behind_one_that_does_not_end() {
        let users = Arc::new(Users::new(
            &Config::new(Vec::new()),
            Coordinator::new(tercet_coordinator::memory::MemoryEngine::new()),
            &crate::testing::TABLE,
        ));
        users.load().await.unwrap();
        let _endless = users.changing.enter().await;
        for refused in [users.change(|_| Ok(())).await, users.refresh().await] {
            assert_matches!(refused, Err(Failure::Op(OpError::Busy(Busy::Definitions))));
        }
    }
}
