// Describes what a node's worker knows about its volumes, which is more than it reports to the managers.

import type { Reservation } from './reservation.ts'
import type { NodeVolumes } from './volume.ts'

/**
 * The named volumes of this node. A task is allowed to create a volume only once (see
 * `Task.volumes`). The executor writes the volume's name to disk before reporting `prepared`. The
 * name stays recorded, even across reboots, until a user removes the volume. This record lets the
 * node distinguish a volume on an unmounted disk from a volume that was never created.
 */
export interface ListedVolumes extends NodeVolumes {
  /**
   * The volumes that the node once had, but that were removed outside Skep or have lost their
   * files. A task that needs such a volume waits until the volume is listed in `names` again. If
   * all volumes are missing, Skep assumes that the disk is not mounted, and creates no new volume.
   */
  readonly missing: readonly string[]
  /** The volumes that tasks have used and that the engine has deleted, although their disk is present. */
  readonly deleted?: readonly string[]
  /** The volumes in `names` that a user has removed. They do not exist, but any task may create them. */
  readonly givenUp?: readonly string[]
  /** The volumes and directories with which no task may start. The managers do not receive this list. */
  readonly reserved?: readonly Reservation[]
}
