// The table of members as bytes, with the cluster's signature. A node keeps it on its disk, and knows from it whom to
// trust when it can ask no manager.
//
//   signed table  [ body, signature, chain ]  MessagePack; rows in order of their ids
//   chain         how the cluster came to the key that has signed, from those before it
//   signed        "skep members\n" + body, with the cluster's Ed25519 key
//   change        what differs from an older table, and the signature of the whole newer one: who
//                 has the older one makes the newer from it, byte for byte

import { concatBytes } from '../../core/base/bytes.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { ClusterId, NodeId } from '../../core/base/id.ts'
import { limits as coreLimits } from '../../core/base/limits.ts'
import { memoized } from '../../core/base/maps.ts'
import { encodeText } from '../../core/base/text.ts'
import {
  byId,
  type MemberRow,
  type MemberTable,
  tableDifference,
} from '../../core/dispatch/table.ts'
import {
  readBytes,
  readCount,
  readFields,
  readId,
  readList,
  readOptional,
  readText,
  readWord,
} from '../wire/check.ts'
import { decode, decodeViews, encode } from '../wire/codec.ts'
import { listOfEncoded, recordOfEncoded } from '../wire/encoded.ts'
import { followSuccessions, readSuccession, type Succession } from './certificate.ts'
import { keyBytes, sign, signatureBytes, verify } from './crypto.ts'

const purpose = encodeText('skep members\n')
const formatVersion = 1
const bytesMax = 8 * 1024 * 1024
/** Each is some 150 bytes. */
const membersMax = coreLimits.nodesMax
const limits = { bytesMax, depthMax: 6, itemsMax: membersMax * 16 }

/** How the cluster came to its key from those before it, the oldest first. */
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
  /** The newest key that the table's chain leads to from the first of the known ones. */
  readonly clusterKey: Uint8Array
  readonly chain: readonly Succession[]
}

/** What makes a newer table of an older one. */
export interface TableChange {
  /** Of both; absent: 1. */
  readonly epoch?: number
  /** Index of the older one. */
  readonly from: number
  readonly index: number
  readonly put: readonly MemberRow[]
  readonly removed: readonly NodeId[]
  /** Of the newer one as a whole. */
  readonly signature: Uint8Array
}

/** The table, signed with the cluster's private key; the chain leads to that key. */
export function encodeTable(
  table: MemberTable,
  clusterKey: Uint8Array,
  chain: readonly Succession[] = [],
): Uint8Array {
  const body = bodyOf(table)
  return encode([body, sign(clusterKey, signedPart(body)), chain.slice(-coreLimits.formerKeysMax)])
}

/** The same bytes for the same table, whoever makes them. */
function bodyOf({ clusterId, epoch, index, rows }: MemberTable): Uint8Array {
  return recordOfEncoded({
    version: encode(formatVersion),
    clusterId: encode(clusterId),
    index: encode(index),
    rows: listOfEncoded(rows.toSorted(byId).map(encodeRow)),
    ...(epoch === undefined ? {} : { epoch: encode(epoch) }),
  })
}

/** A row is encoded once, however many tables have it. */
const encodeRow = memoized((row: MemberRow): Uint8Array => {
  const { id, role, generation, rotation, managerAddress } = row
  const keys = { worker: row.keys.worker, manager: row.keys.manager }
  return encode({ id, role, keys, generation, rotation, managerAddress })
})

/** What the newer table, as signed, has that the older one has not. */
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

/** Of a signed table; it is not checked. */
export function signatureOf(signed: Uint8Array): Uint8Array {
  return partsOf(signed).signature
}

/**
 * The newer table and its signed bytes. Throws permission-denied if that is not what the cluster has
 * signed: it was made for another older one, or one of another epoch.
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

/** Reads a change. Throws bad-request. */
export function readTableChange(value: unknown): TableChange {
  const fields = readFields(value, 'table change')
  const epoch = readOptional(fields, 'epoch', () => readCount(fields, 'epoch'))
  return {
    from: readCount(fields, 'from'),
    ...defined({ epoch }),
    index: readCount(fields, 'index'),
    put: readList(fields, 'put', { max: membersMax, item: readRow }),
    removed: readList(fields, 'removed', {
      max: membersMax,
      item: (id) => readId<NodeId>({ id }, 'id'),
    }),
    signature: readBytes(fields, 'signature', signatureBytes),
  }
}

/**
 * Reads a table that the newest cluster key has signed, or one of the known ones if `isOld` ones
 * will do. Throws bad-request for bytes that are none, permission-denied for a signature of another
 * cluster.
 */
export function decodeTable(
  bytes: Uint8Array,
  known: readonly Uint8Array[],
  { isOld = false }: { readonly isOld?: boolean } = {},
): SignedTable {
  const parts = partsOf(bytes)
  const clusterKey = checkSignature(parts, known, { isOld })
  const table = readFields(decode(parts.body, limits), 'table')
  readCount(table, 'version', { min: formatVersion, max: formatVersion })
  const epoch = readOptional(table, 'epoch', () => readCount(table, 'epoch'))
  return {
    table: {
      clusterId: readId<ClusterId>(table, 'clusterId'),
      ...defined({ epoch }),
      index: readCount(table, 'index'),
      rows: readList(table, 'rows', { max: membersMax, item: readRow }),
    },
    clusterKey,
    chain: parts.chain,
  }
}

interface Parts {
  readonly body: Uint8Array
  readonly signature: Uint8Array
  readonly chain: readonly Succession[]
}

/** Returns the newest key of the cluster. Throws permission-denied. */
function checkSignature(
  { body, signature, chain }: Parts,
  known: readonly Uint8Array[],
  { isOld }: { readonly isOld: boolean },
): Uint8Array {
  const [first] = known
  if (first === undefined) throw new CodedError('internal', 'a node knows a key of its cluster')
  const clusterKey = followSuccessions(first, chain)
  const clusterKeys = isOld ? [clusterKey, ...known] : [clusterKey]
  const message = signedPart(body)
  if (clusterKeys.some((key) => verify(key, { message, signature }))) return clusterKey
  throw new CodedError('permission-denied', 'the table of members is signed by another cluster')
}

/** Body and signature are views of the bytes; the chain, which is kept, is a copy. */
function partsOf(bytes: Uint8Array): Parts {
  const parts = decodeViews(bytes, limits)
  const [body, signature, links = []] = Array.isArray(parts) ? parts : []
  const fields = { body, signature, links }
  return {
    body: readBytes(fields, 'body', { max: bytesMax }),
    signature: readBytes(fields, 'signature', signatureBytes),
    chain: readList(fields, 'links', { max: coreLimits.formerKeysMax, item: readSuccession }).map(
      (link) => ({ nextKey: link.nextKey.slice(), signature: link.signature.slice() }),
    ),
  }
}

function readRow(value: unknown): MemberRow {
  const fields = readFields(value, 'member')
  const keys = readFields(fields['keys'], 'keys')
  const manager = readOptional(keys, 'manager', () => readBytes(keys, 'manager', keyBytes))
  const rotation = readOptional(fields, 'rotation', () => readCount(fields, 'rotation'))
  const managerAddress = readOptional(fields, 'managerAddress', () =>
    readText(fields, 'managerAddress', 300),
  )
  return {
    id: readId<NodeId>(fields, 'id'),
    role: readWord(fields, 'role', ['worker', 'manager']),
    keys: {
      worker: readBytes(keys, 'worker', keyBytes),
      ...defined({ manager }),
    },
    generation: readCount(fields, 'generation'),
    ...defined({ rotation, managerAddress }),
  }
}

function signedPart(body: Uint8Array): Uint8Array {
  return concatBytes([purpose, body])
}
