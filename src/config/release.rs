//! Resolves an image name like `base` or `base@2` to a release: the object of one version for one architecture.
//!
//! `operator::choice` decides which release a machine boots.

use std::collections::BTreeSet;

use anyhow::anyhow;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::trust::Arch;
use model::names::{split, version_of};
use model::{arch, builds};

/// Maximum number of images that an error lists.
const MAX_LISTED: usize = 10;

/// An image exists, but not for the architecture of a machine.
#[derive(Debug, thiserror::Error)]
#[error("the image `{image}` {} for {arch}", if *.is_built { "has no released version" } else { "does not exist" })]
pub struct OtherArch {
    image: String,
    arch: Arch,
    is_built: bool,
}

/// Returns the release of `image`: the released version of `NAME`, or the version in `NAME@VERSION`. Without `arch`,
/// the first architecture that has one counts.
///
/// # Errors
/// If the image does not exist, has no released version, or is for another architecture.
pub fn find_release(heads: &Heads, image: &str, arch: Option<Arch>) -> anyhow::Result<ObjectId> {
    let is_live = |prefix: &str| heads.below(prefix).find_map(|known| known.head.object());
    let (name, version) = split(image);
    let prefix = match version {
        Some(version) => format!("version/{name}/{version}/"),
        None => format!("image/{name}/"),
    };
    let of = |arch: Arch| match version {
        Some(version) => builds::find(heads, name, version, arch),
        None => heads.object(&format!("{prefix}{arch}")),
    };
    let found = arch.map_or_else(|| arch::ALL.into_iter().find_map(of), of);
    found.ok_or_else(|| match arch {
        Some(arch) if is_live(&prefix).is_some() => {
            let start = format!("version/{name}/");
            let end = format!("/{arch}");
            let is_built = version.is_none()
                && heads
                    .below(&start)
                    .any(|known| known.head.target.is_some() && known.head.name.ends_with(&end));
            OtherArch { image: image.to_owned(), arch, is_built }.into()
        }
        _ if version.is_none() && is_live(&format!("version/{name}/")).is_some() => {
            anyhow!(
                "no version of the image `{image}` is released: \
             use `bootfabric image release {image}@VERSION`"
            )
        }
        _ => match known(heads, version.is_some()).as_slice() {
            [] => anyhow!(
                "there is no image `{image}`, because the fabric has none yet: run `bootfabric image build`"
            ),
            known => anyhow!("there is no image `{image}` (there are: {})", known.join(", ")),
        },
    })
}

/// Returns the released versions of all images.
pub fn released(heads: &Heads) -> impl Iterator<Item = ObjectId> {
    heads.below("image/").filter_map(|known| known.head.object())
}

/// Lists existing images, with their versions or without. A long list ends with the number of the others.
fn known(heads: &Heads, versions: bool) -> Vec<String> {
    let live = heads.below("version/").filter(|known| known.head.target.is_some());
    let names: BTreeSet<String> = live
        .filter_map(|known| version_of(&known.head))
        .map(|(name, version, _)| if versions { format!("{name}@{version}") } else { name.to_owned() })
        .collect();
    let more = names.len().saturating_sub(MAX_LISTED);
    let mut listed: Vec<String> = names.into_iter().take(MAX_LISTED).collect();
    if more > 0 {
        listed.push(format!("and {more} more"));
    }
    listed
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;
    use fabric::trust::{Head, KeyDir, Settings, SignedHead};

    use super::*;
    use crate::configuration::{Configuration, Problem, Problems, one_text};

    fn object(text: &str) -> ObjectId {
        ObjectId(Hash::of(text.as_bytes()))
    }

    /// Returns heads with these names and targets; an empty target withdraws a name.
    fn heads(names: &[(&str, &str)]) -> Heads {
        let dir = tempfile::tempdir().unwrap();
        let operator = KeyDir::new(dir.path().join("keys")).init("test").unwrap();
        let mut heads = Heads::new(operator.trust_root());
        for (name, target) in names {
            let target = Some(*target).filter(|text| !text.is_empty()).map(|text| object(text).0);
            let head = Head { name: (*name).to_owned(), generation: heads.next_generation(name), target };
            heads.merge(SignedHead::sign(&operator, &head).unwrap().bytes()).unwrap();
        }
        heads
    }

    fn example() -> Heads {
        heads(&[
            ("version/debian/1/x86_64", "debian 1"),
            ("version/debian/2/x86_64", "debian 2"),
            ("version/debian/2/aarch64", "debian 2 for arm"),
            ("image/debian/x86_64", "debian 1"),
            ("version/web/1/x86_64", "web 1"),
            ("image/web/x86_64", "web 1"),
            ("version/new/1/x86_64", "new 1"),
            ("version/old/1/x86_64", "old 1"),
            ("version/old/1/x86_64", ""),
        ])
    }

    #[test]
    fn an_image_without_a_release_is_explained() {
        for (image, words) in [
            ("debain", "there are: debian, new, web"),
            ("debian@3", "there are: debian@1, debian@2, new@1, web@1"),
            ("old@1", "no image `old@1`"),
            ("old", "no image `old`"),
            ("new", "image release new@VERSION"),
        ] {
            let why = find_release(&example(), image, None).unwrap_err().to_string();
            assert!(why.contains(words), "{image}: {why}");
        }
    }

    #[test]
    fn an_error_says_how_many_images_it_leaves_out() {
        for (count, end) in [(MAX_LISTED, "a@8, a@9)"), (MAX_LISTED + 2, "a@7, and 2 more)")] {
            let names: Vec<String> = (0..count).map(|number| format!("version/a/{number}/x86_64")).collect();
            let versions: Vec<_> = names.iter().map(|name| (name.as_str(), "release")).collect();
            let why = find_release(&heads(&versions), "b@1", None).unwrap_err().to_string();
            assert!(why.ends_with(end), "{why}");
        }
    }

    #[test]
    fn an_operator_learns_of_missing_images_and_wrong_arguments_before_machines_do() {
        let text = "all.image = 'debian'\n[group.a]\nimage = 'debian@3'\nkernel-args = 'bootfabric.root=zrm'\n\
                    [node.n1]\nmac = '02:00:00:00:00:01'\n\nimage = 'new'\nkernel-args = 'bootfabric.root=zram'\n";
        let files = one_text(text);
        let settings = Settings::default_for_bare_switch("test");
        assert!(Configuration::read(&files, &settings).is_ok());
        let found = Configuration::read_for_operator(&files, &settings, &example()).unwrap_err();
        let found = found.downcast::<Problems>().unwrap().0;
        let places: Vec<_> =
            found.iter().map(|Problem { line, field, .. }| (*line, field.as_str())).collect();
        assert_eq!(places, [(3, "group.a.image"), (4, "group.a.kernel-args"), (8, "node.n1.image")]);
    }
}
