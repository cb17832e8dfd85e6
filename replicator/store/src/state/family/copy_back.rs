//! Replaces a redirect extent with its base, once its blocks have been copied there
//! (docs/internals/decisions/redirect-on-write.md).

use super::{Family, RedirectExtent, Released};
use crate::format::layout::{LogicalExtent, PhysicalExtent};

impl Family {
    /// The redirect extents of a logical extent, including those that the sweep is about to free.
    pub(crate) fn redirects_at(
        &self,
        logical: LogicalExtent,
    ) -> impl ExactSizeIterator<Item = RedirectExtent> {
        let row = self.redirects.of(logical).iter();
        row.map(move |(physical, holes)| RedirectExtent::new((logical, *physical, holes)))
    }

    /// Whether a head may write to the extent in place.
    fn is_writable(&self, logical: LogicalExtent, physical: PhysicalExtent) -> bool {
        let [Some(user), _] = self.users(logical, physical) else { return false };
        self.head(self.owner(user)) == user && !self.is_shared(logical, physical)
    }

    /// Whether `redirect` is read-only, and its base is read only through its holes. The latter stays true,
    /// because new versions only copy what existing ones map, and confirmed blocks never become holes.
    pub(crate) fn can_copy_back(&self, redirect: &RedirectExtent) -> bool {
        let RedirectExtent { logical, physical, base: Some(base), .. } = *redirect else {
            return false;
        };
        self.user(logical, base).is_none()
            && self.bases(logical).filter(|other| *other == base).count() == 1
            && !self.awaits_sweep(logical, physical)
            && !self.is_writable(logical, physical)
            && self.is_confirmed(redirect)
    }

    /// Frees a redirect extent, and puts its base in its place for all versions and for the redirect extents
    /// above it. Returns false unless [that is allowed](Self::can_copy_back).
    pub(in crate::state) fn copy_back(
        &mut self,
        logical: LogicalExtent,
        physical: PhysicalExtent,
        out: &mut Released,
    ) -> bool {
        self.sweep_ahead(logical, out);
        let found = self.redirect(logical, physical).filter(|found| self.can_copy_back(found));
        let Some(RedirectExtent { base: Some(base), present, .. }) = found else { return false };

        self.redirects.remove(logical, physical);
        if let Some(holes) = self.holes_mut(logical, base) {
            holes.present.add(present);
        }
        for above in self.redirects_at(logical).collect::<Vec<_>>() {
            if above.base == Some(physical)
                && let Some(holes) = self.holes_mut(logical, above.physical)
            {
                holes.base = Some(base).into();
            }
        }
        // No version mapped the base, so the counts of versions and members stay the same.
        self.runs.replace(logical, physical, base);
        self.release(logical, physical, out);
        true
    }
}
