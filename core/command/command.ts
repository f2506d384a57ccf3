// Command: what a client asks of the leader. Each is checked against the leader's newest view,
// becomes changes, and is answered once these are committed.
//
// Bytes that must be secret (keys, token secrets, data keys) come inside the command, made by the
// host of the node that received it; core draws only ids and jitter.

import type {
  AttachmentId,
  ClusterId,
  ConfigId,
  NetworkId,
  NodeId,
  SecretId,
  ServiceId,
} from '../base/id.ts'
import type { Told } from '../object/alert.ts'
import type { OrderFault, SecretFinding, Validity } from '../object/certificate.ts'
import type {
  AcmeSettings,
  ClusterEpoch,
  ClusterKey,
  ClusterSpec,
  HostLabels,
  HostRoot,
  JoinSecrets,
} from '../object/cluster.ts'
import type { NetworkSpec } from '../object/network.ts'
import type {
  NodeDescription,
  NodePublicKeys,
  NodeRole,
  NodeSpec,
  NodeState,
} from '../object/node.ts'
import type { ConfigSpec, SecretSpec } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { TaskReport } from '../object/task.ts'
import type { NodeVolumes } from '../object/volume.ts'

export type Command =
  | {
      readonly type: 'cluster.init'
      readonly clusterId: ClusterId
      readonly spec: ClusterSpec
      readonly key: ClusterKey
      readonly joinSecrets: JoinSecrets
      readonly node: {
        readonly id: NodeId
        readonly keys: Required<NodePublicKeys>
        readonly managerAddress: string
        readonly address: string
        readonly availability: NodeSpec['availability']
      }
      /** Given with autolock only. */
      readonly unlockKey?: Uint8Array
      readonly defaultAddressPool: readonly string[]
      readonly subnetSize: number
      readonly dataPathPort: number
    }
  | {
      readonly type: 'cluster.update'
      readonly version: number
      readonly spec: ClusterSpec
      /** New secrets of the tokens that are to be rotated. */
      readonly rotate: Partial<JoinSecrets>
      /** A fresh unlock key: taken when locking is turned on, or when it is to be rotated. */
      readonly freshUnlockKey: Uint8Array
      readonly isUnlockKeyRotated: boolean
      /**
       * The key that follows the present one, and that one's signature over it. Without it nobody
       * but managers follows: the present key is in wrong hands.
       */
      readonly nextKey?: { readonly key: ClusterKey; readonly signature?: Uint8Array }
    }
  /** A manager makes a backup now. */
  | { readonly type: 'cluster.backedUp' }
  /** A manager goes on alone, in a new epoch; only its machine asks. */
  | {
      readonly type: 'cluster.recover'
      readonly epoch: ClusterEpoch
      /** Its id in Raft. */
      readonly memberId: string
    }
  /** What was told, and to whom not yet; only the leader's machine asks. */
  | { readonly type: 'cluster.told'; readonly told: Told }
  /** Raft has let this member of a node go; only the leader's machine asks. */
  | { readonly type: 'node.retire'; readonly id: NodeId; readonly memberId: string }
  | {
      readonly type: 'node.update'
      readonly id: NodeId
      readonly version: number
      readonly spec: NodeSpec
    }
  /** A new node with a valid token: which one it was says what it may become. */
  | {
      readonly type: 'node.join'
      readonly id: NodeId
      readonly role: NodeRole
      readonly keys: NodePublicKeys
      readonly managerAddress?: string
      readonly address: string
      readonly availability: NodeSpec['availability']
      /** The highest state level that its agent knows; absent: 1. */
      readonly stateLevel?: number
    }
  /** The node goes by other keys from here on. Those that it had say that it is the node. */
  | {
      readonly type: 'node.rekey'
      readonly id: NodeId
      readonly from: NodePublicKeys
      /** The manager's only of one that is a manager. */
      readonly keys: NodePublicKeys
    }
  /** A node that asked to join and was never heard of again; only the leader's machine asks. */
  | { readonly type: 'node.forget'; readonly id: NodeId }
  | { readonly type: 'node.remove'; readonly id: NodeId; readonly force: boolean }
  | {
      readonly type: 'node.describe'
      readonly id: NodeId
      readonly description: NodeDescription
      readonly address: string
      /** The cluster's key that its certificate is signed with. */
      readonly trustedKey?: Uint8Array
      /** Why it can run nothing at present. */
      readonly fault?: string
      /** Given by a node that is to be a manager and has made its key. */
      readonly manager?: { readonly key: Uint8Array; readonly address: string }
    }
  | {
      readonly type: 'node.state'
      readonly id: NodeId
      readonly state: NodeState
      readonly message: string
    }
  | {
      readonly type: 'service.create'
      readonly spec: ServiceSpec
      readonly registryAuth?: string
      /** The image's id on the node that was asked, if it is there. */
      readonly imageId?: string
    }
  | {
      readonly type: 'service.update'
      readonly id: ServiceId
      readonly version: number
      readonly spec: ServiceSpec
      /** `?rollback=previous`: the spec in the request is ignored, the previous one taken. */
      readonly rollback: boolean
      readonly registryAuth?: string
      readonly imageId?: string
      /** `?registryAuthFrom=previous-spec`. */
      readonly registryAuthFrom?: 'spec' | 'previous-spec'
    }
  | { readonly type: 'service.remove'; readonly id: ServiceId }
  /** Its tasks are to be evened out over the nodes, this once. */
  | { readonly type: 'service.rebalance'; readonly id: ServiceId }
  | { readonly type: 'secret.create'; readonly spec: SecretSpec }
  /** Only labels may differ; absent data means the same data. */
  | {
      readonly type: 'secret.update'
      readonly id: SecretId
      readonly version: number
      readonly spec: SecretSpec
    }
  | { readonly type: 'secret.remove'; readonly id: SecretId }
  | { readonly type: 'config.create'; readonly spec: ConfigSpec }
  | {
      readonly type: 'config.update'
      readonly id: ConfigId
      readonly version: number
      readonly spec: ConfigSpec
    }
  | { readonly type: 'config.remove'; readonly id: ConfigId }
  | { readonly type: 'network.create'; readonly spec: NetworkSpec }
  | { readonly type: 'network.remove'; readonly id: NetworkId }
  /** A node wants an address for a plain container of its own. */
  | {
      readonly type: 'attachment.create'
      readonly nodeId: NodeId
      readonly networkId: NetworkId
      readonly containerId: string
      readonly name: string
      readonly aliases: readonly string[]
      /** Plain addresses that the user asks for (--ip, --ip6). */
      readonly wanted?: readonly string[]
    }
  | {
      readonly type: 'attachment.update'
      readonly nodeId: NodeId
      readonly id: AttachmentId
      readonly containerId?: string
      readonly name?: string
      readonly mac?: string
    }
  | { readonly type: 'attachment.remove'; readonly nodeId: NodeId; readonly id: AttachmentId }
  /**
   * A person gives up what the volume holds, on one node or everywhere: its tasks may start with an empty one.
   * Refused while a task writes to it.
   */
  | { readonly type: 'volume.remove'; readonly name: string; readonly nodeId?: NodeId }
  /** In place of the one that the registry had. `auth`: X-Registry-Auth. */
  | {
      readonly type: 'login.set'
      readonly registry: string
      readonly user: string
      readonly auth: string
    }
  | { readonly type: 'login.remove'; readonly registry: string }
  /** Where volumes are is kept from now on, also before a service has any. Nothing while not all managers know of them. */
  | { readonly type: 'volumes.track' }
  /** All named volumes of the node, also those that are missing there. */
  | ({ readonly type: 'volumes.report'; readonly nodeId: NodeId } & NodeVolumes)
  | {
      readonly type: 'tasks.report'
      readonly nodeId: NodeId
      readonly reports: readonly TaskReport[]
    }
  /** `swarm update --host-labels`. */
  | { readonly type: 'host-labels.set'; readonly proxy: HostLabels | 'none' }
  | CertificateCommand

/** Which attempt a command is of, as its job has it. One that is over, or another manager's by now, is refused: conflict. */
export interface AttemptRef {
  readonly name: string
  readonly turn: number
}

/** The first two are people's. Each of the others ends a job of core/control/certificate-work.ts. */
export type CertificateCommand =
  /** `swarm update --acme`, `--acme-eab`: in place of the settings in force. Another authority means another account. */
  | { readonly type: 'acme.set'; readonly settings: AcmeSettings }
  /** `host retry`. Throws not-found, failed-precondition (nothing to ask for), resource-exhausted (three an hour). */
  | { readonly type: 'certificate.retry'; readonly name: string }
  /** The first counts; later ones change nothing. */
  | { readonly type: 'root.made'; readonly root: HostRoot }
  /** The first counts; later ones change nothing. */
  | { readonly type: 'account.keyed'; readonly key: string; readonly thumbprint: string }
  | { readonly type: 'account.registered'; readonly thumbprint: string; readonly url: string }
  | ({
      readonly type: 'certificate.ordered'
      readonly url: string
      /** PEM, P-256, fresh. */
      readonly key: string
      /** The `Date` of the authority's answer: the leader's clock is judged by it. */
      readonly authorityMs?: number
    } & AttemptRef)
  | ({
      readonly type: 'certificate.issued'
      /** PEM, for the order's key. */
      readonly chain: string
      /** RFC 9773, 4.1; only if the directory has `renewalInfo`. */
      readonly renewalId?: string
    } & AttemptRef &
      Validity)
  | ({ readonly type: 'certificate.failed'; readonly fault: OrderFault } & AttemptRef)
  /** DNS says something else than the job knew. */
  | {
      readonly type: 'certificate.resolved'
      readonly name: string
      readonly addresses: readonly string[]
    }
  /** The authority's `suggestedWindow`. The same as before makes no entry. */
  | {
      readonly type: 'certificate.advised'
      readonly name: string
      readonly renewalId: string
      readonly window: Validity
    }
  /** With the dates of the job. */
  | ({
      readonly type: 'certificate.signed'
      readonly name: string
      readonly chain: string
      readonly key: string
    } & Validity)
  | {
      readonly type: 'certificate.inspected'
      readonly name: string
      readonly secretId: SecretId
      readonly finding: SecretFinding
    }

export type CommandType = Command['type']

/** What a command answers when it is committed: the id of what it made or changed. */
export interface CommandAnswer {
  readonly id: string
  readonly warnings: readonly string[]
}
