// Finds the mount that a path belongs to, without accessing the path.

import { isWithin } from '../../core/object/volume/task-storage.ts'
import type { MountEntry } from '../../net/linux/mount-points.ts'

/**
 * Returns the innermost mount that contains the path. Symbolic links are not followed. `mounts` must
 * be in the kernel's order, because the last of several mounts on one point hides the others.
 */
export function findContainingMount<Mount extends Pick<MountEntry, 'point'>>(
  path: string,
  mounts: readonly Mount[],
): Mount | undefined {
  return mounts
    .filter(({ point }) => isWithin(path, point))
    .sort((a, b) => a.point.length - b.point.length)
    .at(-1)
}
