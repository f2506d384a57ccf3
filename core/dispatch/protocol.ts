// The data that managers send to workers. The same types are used over the network, in the
// in-process session of a manager's own worker, and in the simulator.

import type { ConfigId, SecretId, TaskId } from '../base/id.ts'
import type { Labels } from '../object/meta.ts'
import type { OutsideAddress } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import type { UpgradeOrder } from '../object/upgrade.ts'
import type { StorageOrders } from '../object/volume/storage-order.ts'
import type { MeshChange } from './mesh.ts'
import type { OverlayChange } from './overlay.ts'
import type { SiteChange } from './sites.ts'

/** A node's complete assignments, or the changes since the previous message. */
export interface Assignments {
  /**
   * If true, this message replaces all earlier assignments. Otherwise it is an incremental change.
   */
  readonly isComplete: boolean
  readonly tasks: readonly Task[]
  readonly removed: readonly TaskId[]
  /**
   * The contents of the secrets and configs that this node's tasks need. Each secret or config is
   * sent only once.
   */
  readonly files: readonly FileContent[]
  /** The secrets and configs that no task on this node needs any more. */
  readonly removedFiles: readonly FileId[]
  /** This node's overlay networks, their endpoints, and the nodes that carry their traffic. */
  readonly overlay: OverlayChange
  /** The tasks that serve the published ports and host names of the whole cluster. */
  readonly mesh: MeshChange
  /**
   * The host names that this node serves. In a complete message, an absent field means that there
   * are no host names. In an incremental message, it means that they are unchanged.
   */
  readonly sites?: SiteChange
  /** The floating addresses that this node may hold. An absent field means the same as for `sites`. */
  readonly floating?: readonly string[]
  /**
   * The managers' outside addresses. An absent field means that the node keeps those that it has,
   * because a released leader does not know them.
   */
  readonly outsideAddresses?: readonly OutsideAddress[]
  /** The domain at which the managers accept HTTPS, or the empty text. An absent field means no change. */
  readonly nodeDomain?: string
  /** The node's own labels, which it only remembers. An absent field means no change. */
  readonly labels?: Labels
  /** All orders for this node's volume groups. An absent field means the same as for `sites`. */
  readonly storage?: StorageOrders
  /**
   * The paths that this node must check. In a complete message, an absent field means that there are
   * none. In an incremental message, it means that they are unchanged.
   */
  readonly paths?: PathQuestion
  /**
   * The node's part in an upgrade. `order` is present only while the node has the turn. In a complete
   * message, an absent field means that there is no order. In an incremental message, it means that
   * the order is unchanged.
   */
  readonly upgrade?: { readonly order?: UpgradeOrder }
  /** The stacks for which the node keeps what it has (core/machine/kept-stacks.ts). Only a complete message has this. */
  readonly keptStacks?: readonly string[]
}

export interface PathQuestion {
  readonly paths: readonly string[]
  /** True if a pending task may be waiting for one of the paths. */
  readonly isAwaited: boolean
}

/** The ID of a secret or a config. IDs are unique across both kinds. */
export type FileId = SecretId | ConfigId

/** The contents of a secret or config. The contents for an ID never change. */
export interface FileContent {
  readonly id: FileId
  readonly data: Uint8Array
  /**
   * Whether the contents are a template that is expanded for each task (core/template/expand.ts).
   */
  readonly isTemplate?: boolean
  /**
   * Whether the node is allowed to keep an encrypted copy on disk, so that it can restart tasks
   * while no manager is reachable.
   */
  readonly isOffline: boolean
}
