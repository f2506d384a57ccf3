// Defines the contents of a log record, and replays records to rebuild the log's state.
//
//   record = checkpoint (only in the first record of a segment)
//          + separately encoded operations, or one piece of an operation that is too large
//          + the generation of the oldest segment that is still needed
//
// Later records override earlier ones. Records are applied when the log is opened and also as they
// are written, so that each new segment can start with a checkpoint of everything before it.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Entry, HardState, Snapshot, StorageOperation } from '../../core/raft/types.ts'
import { decode, encode, encodeView } from '../../net/wire/codec.ts'
import { recordEndingIn } from '../../net/wire/encoded.ts'
import { encodeEntries } from '../../net/wire/entry-bytes.ts'
import { shareSpecsOfEntry } from '../../net/wire/shared-specs.ts'
import type { DecodeLimits } from '../../net/wire/validation.ts'

/**
 * The part of a Raft storage operation that is written to the log. Snapshot chunks go to the
 * snapshot store instead.
 */
export type LogOperation = Pick<
  StorageOperation,
  'hardState' | 'entries' | 'install' | 'compactTo'
> & {
  /**
   * Raises the commit index in the hard state. An operation with only this field does not cause a
   * write.
   */
  readonly commit?: number
}

/** The state of the log at the start of a segment. It does not include the log entries. */
export interface Checkpoint {
  readonly hardState: HardState | undefined
  /** The last installed snapshot, which replaced the log. */
  readonly installed: Snapshot | undefined
  /** The index up to which entries are no longer needed. */
  readonly compactedTo: number
}

/**
 * One fragment of a large encoded operation. The operation takes effect only once its last fragment
 * is stored.
 */
export interface WalPiece {
  readonly number: number
  readonly isLast: boolean
  readonly bytes: Uint8Array
}

export interface WalRecord {
  readonly checkpoint?: Checkpoint
  readonly operations?: readonly Uint8Array[]
  readonly piece?: WalPiece
  /**
   * Segment files whose generation number is lower than this value are no longer needed and can be
   * reused.
   */
  readonly firstGeneration?: number
}

// The decoded bytes are authenticated and were written by this agent, so these generous limits
// guard only against bugs.
const ownLimits: DecodeLimits = {
  bytesMax: 256 * 1024 * 1024,
  depthMax: 64,
  itemsMax: 64_000_000,
}

/** Encodes an operation. */
export function encodeOperation(operation: LogOperation): Uint8Array {
  const { hardState, entries, install, compactTo, commit } = operation
  const rest = { hardState, install, compactTo, commit }
  if (entries === undefined) return encode(rest)
  return recordEndingIn({ ...rest, entries: null }, encodeEntries(entries))
}

/** Encodes a record into a shared buffer. Encrypt the result before encoding anything else. */
export function encodeRecord(record: WalRecord): Uint8Array {
  return encodeView(record)
}

/**
 * Decodes a decrypted record. If the record is invalid, throws `damaged-data` with the record's
 * location.
 */
export function decodeRecord(bytes: Uint8Array, place: WalLocation): WalRecord {
  const record = fieldsOf(decodeAt(bytes, place), place)
  const { checkpoint, operations, piece, firstGeneration } = record
  return {
    ...(checkpoint === undefined ? {} : { checkpoint: checkCheckpoint(checkpoint, place) }),
    ...(operations === undefined ? {} : { operations: checkList(operations, checkBytes, place) }),
    ...(piece === undefined ? {} : { piece: checkPiece(piece, place) }),
    ...(firstGeneration === undefined
      ? {}
      : { firstGeneration: checkNumber(firstGeneration, place) }),
  }
}

/** Decodes an operation. Throws `damaged-data` with the location if it is invalid. */
function decodeOperation(bytes: Uint8Array, place: WalLocation): LogOperation {
  const fields = fieldsOf(decodeAt(bytes, place), place)
  const { hardState, entries, install, compactTo, commit } = fields
  return {
    ...(hardState === undefined ? {} : { hardState: checkHardState(hardState, place) }),
    ...(entries === undefined ? {} : { entries: checkList(entries, checkEntry, place) }),
    ...(install === undefined ? {} : { install: checkSnapshot(install, place) }),
    ...(compactTo === undefined ? {} : { compactTo: checkNumber(compactTo, place) }),
    ...(commit === undefined ? {} : { commit: checkNumber(commit, place) }),
  }
}

/** Returns the hard state that results from applying an operation. */
export function hardStateAfter(
  before: HardState | undefined,
  { hardState = before, commit = 0 }: LogOperation,
): HardState | undefined {
  if (hardState === undefined || commit <= hardState.commit) return hardState
  return { ...hardState, commit }
}

/** A location in a file, for error messages. */
export interface WalLocation {
  readonly path: string
  readonly offset: number
}

/** Returns the error for stored data that is corrupt. */
export function damaged(place: WalLocation, why: string): CodedError {
  return new CodedError(
    'damaged-data',
    `${place.path}: offset ${place.offset}: ${why}; nothing was changed; first copy the state directory; ` +
      'if the other managers have a quorum, run "agent node rm --force" for this node on one of them, clear its raft directory and join again, which keeps the cluster state but stops the tasks of this node; ' +
      'if this was the only manager, the last resort is "agent restore", which loses all cluster changes made since the backup',
    {
      detail: { path: place.path, offset: place.offset, reason: `offset ${place.offset}: ${why}` },
    },
  )
}

function decodeAt(bytes: Uint8Array, place: WalLocation): unknown {
  try {
    return decode(bytes, ownLimits)
  } catch (error) {
    throw damaged(place, `the record was decrypted but cannot be decoded: ${reasonOf(error)}`)
  }
}

function fieldsOf(value: unknown, place: WalLocation): Record<string, unknown> {
  if (typeof value === 'object' && value !== null && !Array.isArray(value)) {
    return value as Record<string, unknown>
  }
  throw damaged(place, 'a field of the record has the wrong type')
}

function checkNumber(value: unknown, place: WalLocation): number {
  if (typeof value === 'number') return value
  throw damaged(place, 'a field of the record is not a number')
}

function checkBytes(value: unknown, place: WalLocation): Uint8Array {
  if (value instanceof Uint8Array) return value
  throw damaged(place, 'a field of the record is not a byte string')
}

function checkList<T>(
  value: unknown,
  check: (item: unknown, place: WalLocation) => T,
  place: WalLocation,
): readonly T[] {
  if (!Array.isArray(value)) throw damaged(place, 'a field of the record is not a list')
  return value.map((item: unknown) => check(item, place))
}

function checkPiece(value: unknown, place: WalLocation): WalPiece {
  const { number, isLast, bytes } = fieldsOf(value, place)
  return {
    number: checkNumber(number, place),
    isLast: isLast === true,
    bytes: checkBytes(bytes, place),
  }
}

function checkCheckpoint(value: unknown, place: WalLocation): Checkpoint {
  const { hardState, installed, compactedTo } = fieldsOf(value, place)
  return {
    hardState: hardState === undefined ? undefined : checkHardState(hardState, place),
    installed: installed === undefined ? undefined : checkSnapshot(installed, place),
    compactedTo: checkNumber(compactedTo, place),
  }
}

// Authenticated encryption proves that Raft produced these values, so a shallow check is enough.
// Properties whose value was undefined are missing after decoding. Raft's objects have two
// properties that are always present, even when undefined, so the checks below add those properties
// back.

function checkHardState(value: unknown, place: WalLocation): HardState {
  const fields = fieldsOf(value, place)
  for (const name of ['term', 'commit']) checkNumber(fields[name], place)
  for (const name of ['epoch', 'incarnation', 'seen', 'promises']) fieldsOf(fields[name], place)
  const state = fields as unknown as HardState
  return { ...state, votedFor: state.votedFor, epoch: wholeEpoch(state.epoch) }
}

function checkEntry(value: unknown, place: WalLocation): Entry {
  const fields = fieldsOf(value, place)
  for (const name of ['index', 'term', 'sizeBytes']) checkNumber(fields[name], place)
  shareSpecsOfEntry(fields['data'])
  if (typeof fields['type'] === 'string') return fields as unknown as Entry
  throw damaged(place, 'an entry has no type')
}

/** Validates a decoded snapshot header. Throws `damaged-data`. */
export function checkSnapshot(value: unknown, place: WalLocation): Snapshot {
  const fields = fieldsOf(value, place)
  for (const name of ['index', 'term', 'sizeBytes']) checkNumber(fields[name], place)
  for (const name of ['membership', 'epoch', 'seen']) fieldsOf(fields[name], place)
  if (typeof fields['id'] !== 'string') throw damaged(place, 'a snapshot has no id')
  const snapshot = fields as unknown as Snapshot
  return { ...snapshot, epoch: wholeEpoch(snapshot.epoch) }
}

function wholeEpoch(epoch: HardState['epoch']): HardState['epoch'] {
  return { ...epoch, parent: epoch.parent }
}

/**
 * The state of a replayed log. `entries` are consecutive, and the index of the first entry is at
 * most `compactedTo + 1`.
 */
export interface LogState extends Checkpoint {
  readonly entries: readonly Entry[]
}

export const emptyLog: LogState = {
  hardState: undefined,
  installed: undefined,
  compactedTo: 0,
  entries: [],
}

/**
 * Replays records in order. The reader mutates its state instead of copying it, because a log has
 * many entries and the state is not shared.
 */
export interface WalReader {
  readonly apply: (record: WalRecord, place: WalLocation) => void
  /**
   * Returns the final state. Throws `damaged-data` at `place` if there is a gap between the
   * snapshot and the first entry.
   */
  readonly finish: (place: WalLocation) => LogState
  /** Returns the index of the last entry replayed so far. */
  readonly lastIndex: () => number
}

/** Creates a reader for an empty log. */
export function createLogReader(): WalReader {
  let { hardState, installed, compactedTo }: Checkpoint = emptyLog
  let entries: Entry[] = []
  let pieces: Uint8Array[] = []
  const append = (added: readonly Entry[], place: WalLocation): void => {
    const [first] = added
    if (first === undefined) return
    const start = entries[0]?.index ?? first.index
    const kept = first.index - start
    if (kept > entries.length) {
      const last = start + entries.length - 1
      throw damaged(place, `entry ${first.index} follows entry ${last}`)
    }
    // If the new entries start before the first retained entry, they replace all retained entries.
    entries.length = Math.max(0, kept)
    for (const entry of added) entries.push(entry)
  }
  const applyOperation = (operation: LogOperation, place: WalLocation): void => {
    if (operation.install !== undefined) {
      installed = operation.install
      compactedTo = operation.install.index
      entries = []
    }
    hardState = hardStateAfter(hardState, operation)
    append(operation.entries ?? [], place)
    if (operation.compactTo !== undefined && operation.compactTo > compactedTo) {
      compactedTo = operation.compactTo
      const start = entries[0]?.index ?? 0
      if (compactedTo >= start) entries.splice(0, compactedTo - start + 1)
    }
  }
  const apply = (record: WalRecord, place: WalLocation): void => {
    const { checkpoint, piece } = record
    // A checkpoint repeats the state from the earlier segments, because those segments may have
    // been freed.
    if (checkpoint !== undefined) {
      hardState = checkpoint.hardState
      installed = checkpoint.installed
      compactedTo = checkpoint.compactedTo
    }
    if (piece !== undefined) {
      // An operation whose last fragment is missing was never acknowledged, so it is discarded when
      // the next operation starts.
      if (piece.number === 0) pieces = []
      else if (piece.number !== pieces.length && pieces.length > 0) {
        throw damaged(place, `piece ${piece.number} of an operation follows ${pieces.length - 1}`)
      }
      const hasStart = piece.number === 0 || pieces.length > 0
      if (hasStart) pieces.push(piece.bytes)
      if (hasStart && piece.isLast) {
        applyOperation(decodeOperation(Buffer.concat(pieces), place), place)
        pieces = []
      }
    } else pieces = []
    for (const bytes of record.operations ?? [])
      applyOperation(decodeOperation(bytes, place), place)
  }
  const finish = (place: WalLocation): LogState => {
    const first = entries[0]?.index
    if (first !== undefined && first > compactedTo + 1) {
      throw damaged(place, `entries ${compactedTo + 1} to ${first - 1} are missing`)
    }
    return { hardState, installed, compactedTo, entries }
  }
  return {
    apply,
    finish,
    lastIndex: () => entries[entries.length - 1]?.index ?? compactedTo,
  }
}
