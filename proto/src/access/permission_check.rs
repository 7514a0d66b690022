//! The `Work` request that checks a token's permissions without leasing jobs.

impl crate::wire::Work {
    /// A request that only checks whether the token may work for `group`: it names no worker and asks for no jobs.
    /// Any node answers it. Nodes that predate this check verify `subscribe` and then reject it as invalid.
    #[must_use]
    pub fn permission_check(topic: &str, group: &str) -> Self {
        Self { topic: topic.to_owned(), group: group.to_owned(), ..Self::default() }
    }

    /// Whether it is a [`Self::permission_check`].
    #[must_use]
    pub fn is_permission_check(&self) -> bool {
        self.jobs_max == 0 && self.worker.is_empty()
    }
}
