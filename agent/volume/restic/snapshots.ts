// Reads and writes snapshot files. Each snapshot is one backup.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { dayMs, formatTime, parseTime } from '../../../core/base/time.ts'
import * as check from '../../../net/wire/check.ts'
import { systemClock } from '../../base/clock.ts'
import { version } from '../../base/version.ts'
import type { Packs } from './packs.ts'
import {
  findRepository,
  listFiles,
  type Repository,
  type RepositoryAccess,
  readId,
  readJsonFile,
  writeJsonFile,
} from './repository.ts'

export interface Snapshot {
  readonly id: string
  readonly timeMs: number
  readonly hostname: string
  readonly paths: readonly string[]
  readonly tree: string
  /** The total size of the files. Restic records it only since version 0.17. */
  readonly sizeBytes?: number
  /** The snapshot holds the output of a command. */
  readonly isStream: boolean
  /** Skep made the snapshot. */
  readonly isOwn: boolean
}

const ownTag = 'skep'
const streamTag = 'stream'
const texts = check.list(check.text(4096), 100_000)
const readTotal = check.field('summary', 'total_bytes_processed', check.optional(check.count()))

/** Returns the snapshots, oldest first. A store without a repository has none. */
export async function listSnapshots(access: RepositoryAccess): Promise<Snapshot[]> {
  const repository = await findRepository(access)
  return repository === undefined ? [] : readSnapshots(repository)
}

/**
 * Selects a snapshot by a prefix of its ID. Throws `not-found`. The default is the newest snapshot,
 * but one that is dated more than a day ahead comes from a wrong clock, and is the last choice.
 */
export function findSnapshot(
  snapshots: readonly Snapshot[],
  prefix = 'latest',
  nowMs: number = systemClock.nowMs(),
): Snapshot {
  const plausible = snapshots.filter(({ timeMs }) => timeMs <= nowMs + dayMs)
  const matches =
    prefix === 'latest'
      ? (plausible.length > 0 ? plausible : snapshots).slice(-1)
      : snapshots.filter(({ id }) => id.startsWith(prefix))
  const [match] = matches
  if (match === undefined) {
    const problem = snapshots.length === 0 ? 'there are no backups' : `no such backup: ${prefix}`
    throw new CodedError('not-found', problem)
  }
  if (matches.length === 1) return match
  const problem = `${matches.length} backups have an ID that starts with "${prefix}"; use a longer ID`
  throw new CodedError('invalid-argument', problem)
}

/**
 * Skips damaged files, so that they do not block other backups. Pruning must set `isStrict`, because
 * it would otherwise delete the data of those snapshots.
 */
export async function readSnapshots(
  repository: Repository,
  { isStrict } = { isStrict: false },
): Promise<Snapshot[]> {
  const snapshots: Snapshot[] = []
  for (const { id, name } of await listFiles(repository.store, 'snapshots')) {
    try {
      snapshots.push(await readJsonFile(repository, name, (value) => parseSnapshot(id, value)))
    } catch (error) {
      if (isStrict || !hasCode(error, 'not-found', 'damaged-data')) throw error
    }
  }
  return snapshots.sort((a, b) => a.timeMs - b.timeMs)
}

/** Makes the added blobs durable, and then writes their snapshot. */
export async function writeSnapshot(
  packs: Packs,
  fields: { timeMs: number; path: string; tree: string; sizeBytes: number; isStream: boolean },
): Promise<Snapshot> {
  const { repository } = packs.lock
  await packs.flush()
  await packs.lock.confirm()
  const file = {
    time: formatTime(fields.timeMs),
    tree: fields.tree,
    paths: [fields.path],
    hostname: repository.hostname,
    tags: fields.isStream ? [ownTag, streamTag] : [ownTag],
    program_version: `skep ${version}`,
    summary: { total_bytes_processed: fields.sizeBytes },
  }
  return parseSnapshot(await writeJsonFile(repository, 'snapshots', file), file)
}

function parseSnapshot(id: string, value: unknown): Snapshot {
  const { time, tree, paths, hostname, tags, summary } = check.readFields(value, 'snapshot')
  const timeMs = parseTime(check.text(64)(time, 'time'))
  if (timeMs === undefined) throw check.invalid('time', 'is not an RFC 3339 time')
  const tagList = texts(tags ?? [], 'tags')
  return {
    id,
    timeMs,
    hostname: check.shown(256)(hostname ?? '', 'hostname'),
    paths: texts(paths ?? [], 'paths'),
    tree: readId(tree, 'tree'),
    ...defined({ sizeBytes: readTotal(summary ?? {}) }),
    isStream: tagList.includes(streamTag),
    isOwn: tagList.includes(ownTag),
  }
}
