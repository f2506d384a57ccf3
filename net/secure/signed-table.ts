// The member table, encoded and signed by the cluster. A node stores the table on disk. When no
// manager is reachable, the node uses the stored table to decide which peers to trust.
//
//   signed table  [ body, signature, chain ]  MessagePack; rows are sorted by ID
//   chain         the successions from earlier cluster keys to the signing key
//   signed        "skep members\n" + body, with the cluster's Ed25519 key
//   change        the differences from an older table, and the signature of the whole newer table, which a node
//                 reconstructs byte for byte from the older one

import { concatBytes } from '../../core/base/bytes.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { limits as coreLimits } from '../../core/base/limits.ts'
import { memoized } from '../../core/base/maps.ts'
import { encodeText } from '../../core/base/text.ts'
import {
  byId,
  type MemberRow,
  type MemberTable,
  tableDifference,
} from '../../core/dispatch/table.ts'
import { bytes, count, id, list, oneOf, optional, refine, struct, text } from '../wire/check.ts'
import { decode, decodeViews, encode } from '../wire/codec.ts'
import { listOfEncoded, recordOfEncoded } from '../wire/encoded.ts'
import { followSuccessions, readSuccession, type Succession } from './certificate.ts'
import { keyBytes, sign, signatureBytes, verify } from './crypto.ts'

const purpose = encodeText('skep members\n')
const formatVersion = 1
const bytesMax = 8 * 1024 * 1024
/** The maximum number of nodes in the member table. Each node takes about 150 bytes. */
const membersMax = coreLimits.nodesMax
const limits = { bytesMax, depthMax: 6, itemsMax: membersMax * 16 }

const memberRows = list(
  struct<MemberRow>('member', {
    id,
    role: oneOf('worker', 'manager'),
    keys: struct<MemberRow['keys']>('keys', {
      worker: bytes(keyBytes),
      manager: optional(bytes(keyBytes)),
    }),
    generation: count(),
    rotation: optional(count()),
    managerAddress: optional(text(300)),
  }),
  membersMax,
)

const readBody = refine(
  struct<MemberTable & { readonly version: number }>('table', {
    version: count(formatVersion, formatVersion),
    clusterId: id,
    epoch: optional(count()),
    index: count(),
    rows: memberRows,
  }),
  ({ version: _, ...table }): MemberTable => table,
)

const readParts = struct('signed table', {
  body: bytes({ max: bytesMax }),
  signature: bytes(signatureBytes),
  links: list(readSuccession, coreLimits.formerKeysMax),
})

/**
 * Returns the signed key rotations (successions) that lead to the cluster's current key, oldest
 * first.
 */
export function successionsOf({
  key,
  formerKeys = [],
}: {
  readonly key: { readonly publicKey: Uint8Array }
  readonly formerKeys?: readonly {
    readonly publicKey: Uint8Array
    readonly signature: Uint8Array
  }[]
}): readonly Succession[] {
  return formerKeys.map(({ signature }, index) => ({
    nextKey: formerKeys[index + 1]?.publicKey ?? key.publicKey,
    signature,
  }))
}

export interface SignedTable {
  readonly table: MemberTable
  /**
   * The newest cluster key. The member table comes with a chain of key rotations, which leads from
   * the first known key to this key.
   */
  readonly clusterKey: Uint8Array
  readonly chain: readonly Succession[]
}

/** The differences between an older table and a newer one. */
export interface TableChange {
  /**
   * The cluster epoch to which the older and the newer member table both belong. The default is 1.
   */
  readonly epoch?: number
  /** The index of the older table. */
  readonly from: number
  readonly index: number
  readonly put: readonly MemberRow[]
  readonly removed: readonly NodeId[]
  /** The signature of the complete member table after the change. */
  readonly signature: Uint8Array
}

/**
 * Encodes the member table and signs it with the cluster's private key. The chain of key rotations
 * (successions) must end at that key.
 */
export function encodeTable(
  table: MemberTable,
  clusterKey: Uint8Array,
  chain: readonly Succession[] = [],
): Uint8Array {
  const body = bodyOf(table)
  return encode([body, sign(clusterKey, signedPart(body)), chain.slice(-coreLimits.formerKeysMax)])
}

/** The encoding is deterministic, so every node produces the same bytes for the same table. */
function bodyOf({ clusterId, epoch, index, rows }: MemberTable): Uint8Array {
  return recordOfEncoded({
    version: encode(formatVersion),
    clusterId: encode(clusterId),
    index: encode(index),
    rows: listOfEncoded(rows.toSorted(byId).map(encodeRow)),
    ...(epoch === undefined ? {} : { epoch: encode(epoch) }),
  })
}

/**
 * Encodes one node's row of the member table. The result is cached, because most rows stay the same
 * from one version of the table to the next.
 */
const encodeRow = memoized((row: MemberRow): Uint8Array => {
  const { id, role, generation, rotation, managerAddress } = row
  const keys = { worker: row.keys.worker, manager: row.keys.manager }
  return encode({ id, role, keys, generation, rotation, managerAddress })
})

/** Returns the change that turns the older table into the newer one. */
export function tableChange(
  older: MemberTable,
  newer: { readonly table: MemberTable; readonly signed: Uint8Array },
): TableChange {
  const { epoch, index } = newer.table
  return {
    from: older.index,
    ...defined({ epoch }),
    index,
    ...tableDifference(older, newer.table),
    signature: signatureOf(newer.signed),
  }
}

/** Returns the signature of a signed table without verifying it. */
export function signatureOf(signed: Uint8Array): Uint8Array {
  return partsOf(signed).signature
}

/**
 * Returns the newer table and its signed encoding. Throws `permission-denied` if the signature does not match, which
 * happens if the change was made for a different table or epoch.
 */
export function applyTableChange(
  older: MemberTable,
  change: TableChange,
  by: {
    readonly clusterKeys: readonly Uint8Array[]
    readonly chain: readonly Succession[]
  },
): { readonly table: MemberTable; readonly signed: Uint8Array } {
  const rows = new Map(older.rows.map((row) => [row.id, row]))
  for (const id of change.removed) rows.delete(id)
  for (const row of change.put) rows.set(row.id, row)
  const table = { ...older, index: change.index, rows: [...rows.values()].sort(byId) }
  const body = bodyOf(table)
  const { signature } = change
  checkSignature({ body, signature, chain: by.chain }, by.clusterKeys, { isOld: false })
  return { table, signed: encode([body, signature, by.chain]) }
}

/** Validates a decoded table change. Throws `bad-request` if it is malformed. */
export const readTableChange = struct<TableChange>('table change', {
  from: count(),
  epoch: optional(count()),
  index: count(),
  put: memberRows,
  removed: list(id<NodeId>, membersMax, 'id'),
  signature: bytes(signatureBytes),
})

/**
 * Decodes a signed member table. The table must be signed with the newest cluster key. If `isOld`
 * is set, any known cluster key is accepted. Throws `bad-request` if the table is malformed, and
 * `permission-denied` if another cluster has signed it.
 */
export function decodeTable(
  bytes: Uint8Array,
  known: readonly Uint8Array[],
  { isOld = false }: { readonly isOld?: boolean } = {},
): SignedTable {
  const parts = partsOf(bytes)
  const clusterKey = checkSignature(parts, known, { isOld })
  return { table: readBody(decode(parts.body, limits)), clusterKey, chain: parts.chain }
}

interface Parts {
  readonly body: Uint8Array
  readonly signature: Uint8Array
  readonly chain: readonly Succession[]
}

/**
 * Verifies the table's signature and returns the newest cluster key. Throws `permission-denied` if
 * the signature is invalid.
 */
function checkSignature(
  { body, signature, chain }: Parts,
  known: readonly Uint8Array[],
  { isOld }: { readonly isOld: boolean },
): Uint8Array {
  const [first] = known
  if (first === undefined)
    throw new CodedError('internal', 'no cluster key is known to verify the member table')
  const clusterKey = followSuccessions(first, chain)
  const clusterKeys = isOld ? [clusterKey, ...known] : [clusterKey]
  const message = signedPart(body)
  if (clusterKeys.some((key) => verify(key, { message, signature }))) return clusterKey
  throw new CodedError('permission-denied', 'the member table is signed by another cluster', {
    detail: { isUnknownSigner: true },
  })
}

/**
 * Splits a signed member table into its parts. The body and the signature share memory with the
 * input. The chain of key rotations is copied, because callers keep it.
 */
function partsOf(bytes: Uint8Array): Parts {
  const parts = decodeViews(bytes, limits)
  const [body, signature, links = []] = Array.isArray(parts) ? parts : []
  const read = readParts({ body, signature, links })
  return {
    body: read.body,
    signature: read.signature,
    chain: read.links.map((link) => ({
      nextKey: link.nextKey.slice(),
      signature: link.signature.slice(),
    })),
  }
}

function signedPart(body: Uint8Array): Uint8Array {
  return concatBytes([purpose, body])
}
