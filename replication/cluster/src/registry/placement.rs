//! Where a node runs. There are two levels of failure domains: a *machine* (`cluster-zone`, in
//! [`NodeRecord::zone`](crate::NodeRecord::zone)), and an *availability zone*, which is a group of machines
//! that can fail together.

use alloc::string::String;

/// A zone's name is cut off after this many characters, because the registry holds it once for each member.
const NAME_LENGTH_MAX: usize = 63;

/// The name of a group of machines that can fail together, such as a data centre or a region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AvailabilityZone(pub String);

impl AvailabilityZone {
    /// The zone that a setting names, or `None` if the setting is empty. Characters that are not
    /// [plain](is_plain) become `_`. They are not rejected, because version 1.0 accepted any value.
    pub fn named(setting: &str) -> Option<Self> {
        let name = setting.chars().take(NAME_LENGTH_MAX).map(|it| if is_plain(it) { it } else { '_' });
        (!setting.is_empty()).then(|| Self(name.collect()))
    }
}

/// Whether a character of a name can be shown in a list in CLUSTER INFO without breaking the list.
pub fn is_plain(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '-' | '_' | '.')
}

/// What a member reports about its availability zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// `availability-zone`
    pub zone: AvailabilityZone,
    /// The member's `cluster-preferred-zone` names the member's own zone. Each member reports this itself,
    /// so that masters do not move whenever a node with another setting becomes the metadata leader.
    pub is_preferred: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_break_a_list_or_grow_without_bound() {
        let name = |setting: &str| AvailabilityZone::named(setting).map(|zone| zone.0);
        assert_eq!(name(""), None);
        assert_eq!(name("eu-west-1a").as_deref(), Some("eu-west-1a"));
        assert_eq!(name("a:b,c=d\r\n").as_deref(), Some("a_b_c_d__"));
        assert_eq!(name(&"x".repeat(1000)).map(|name| name.len()), Some(NAME_LENGTH_MAX));
    }
}
