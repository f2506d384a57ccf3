// Cluster objects: what the store holds and Raft replicates. Every object is plain readonly data,
// made of strings, numbers, booleans, arrays, records and bytes; a change is a new object.
//
// Absence is an absent key (never null), so that an object means the same after a round trip
// through msgpack. Times are milliseconds since 1970, durations say their unit in the name.

import type { Attachment } from './attachment.ts'
import type { Certificate } from './certificate.ts'
import type { Cluster } from './cluster.ts'
import type { Login } from './login.ts'
import type { Network } from './network.ts'
import type { Node } from './node.ts'
import type { Config, Secret } from './secret.ts'
import type { Service } from './service.ts'
import type { Task } from './task.ts'
import type { Volume } from './volume.ts'

export type ClusterObject =
  | Cluster
  | Node
  | Service
  | Task
  | Network
  | Attachment
  | Secret
  | Config
  | Volume
  | Login
  | Certificate
export type ObjectKind = ClusterObject['kind']

/** The object type of a kind. */
export type ObjectOf<Kind extends ObjectKind> = Extract<ClusterObject, { readonly kind: Kind }>

/**
 * The state level that each kind came with: it is written only when all managers know that. In the
 * order of snapshots: those that others refer to come first.
 */
export const levelOfKind: { readonly [Kind in ObjectKind]: number } = {
  cluster: 1,
  node: 1,
  network: 1,
  attachment: 1,
  secret: 1,
  config: 1,
  volume: 2,
  login: 2,
  certificate: 3,
  service: 1,
  task: 1,
}

/** All kinds, in that order. */
export const objectKinds = Object.keys(levelOfKind) as readonly ObjectKind[]
