// Reads and writes snapshot files. Each snapshot is one backup.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatTime, parseTime } from '../../../core/base/time.ts'
import {
  type Backup,
  type BackupStamp,
  compareBackups,
} from '../../../core/object/volume/retention.ts'
import * as check from '../../../net/wire/check.ts'
import { version } from '../../base/version.ts'
import type { StoredFile } from '../contracts.ts'
import type { Packs } from './packs.ts'
import { readAhead } from './read-ahead.ts'
import {
  findRepository,
  listCachedFiles,
  listFiles,
  type Repository,
  type RepositoryAccess,
  readId,
  readJsonFile,
  writeJsonFile,
} from './repository.ts'
import { stampOf, tagsOf } from './tags.ts'

export interface Snapshot extends Backup {
  readonly hostname: string
  readonly paths: readonly string[]
  readonly tree: string
  /** The total size of the files. Restic records it only since version 0.17. */
  readonly sizeBytes?: number
  /** Skep made the snapshot. */
  readonly isOwn: boolean
}

export interface Listing {
  /** The readable snapshots, oldest first. */
  readonly snapshots: Snapshot[]
  readonly damagedIds: readonly string[]
}

/** Agents without stamps expire every snapshot that has this tag, so new snapshots must not have it. */
const releasedTag = 'skep'
const streamTag = 'stream'
/** Every listing reads the latest snapshot of this many origins from the target. */
const freshOriginsMax = 3
const texts = check.list(check.text(4096), 100_000)
const readTotal = check.field('summary', 'total_bytes_processed', check.optional(check.count()))

/** A store without a repository has no backups. */
export async function listBackups(access: RepositoryAccess): Promise<Listing> {
  const repository = await findRepository(access)
  return repository === undefined ? { snapshots: [], damagedIds: [] } : readListing(repository)
}

/** Selects a snapshot by a prefix of its ID. Throws `not-found` or `invalid-argument`. */
export function findSnapshot<T extends Pick<Snapshot, 'id'>>(
  snapshots: readonly T[],
  prefix: string,
): T {
  const matches = snapshots.filter(({ id }) => id.startsWith(prefix))
  const [match] = matches
  if (match === undefined) {
    const problem =
      snapshots.length === 0
        ? 'there are no backups'
        : `no such backup: ${prefix}; for a volume, "agent volume backups VOLUME" lists the IDs`
    throw new CodedError('not-found', problem)
  }
  if (matches.length === 1) return match
  const problem = `${matches.length} backups have an ID that starts with "${prefix}"; use a longer ID`
  throw new CodedError('invalid-argument', problem)
}

/** `selectVital` chooses the snapshots that must be intact at the target, and not only in the cache. */
export async function readListing(
  repository: Repository,
  selectVital: (listing: Listing) => readonly Snapshot[] = latestOfOrigins,
): Promise<Listing> {
  const files = await listCachedFiles(repository, 'snapshots')
  const snapshots = new Map<string, Snapshot>()
  const damagedIds: string[] = []
  const readAll = async (some: Iterable<StoredFile>, isFresh: boolean): Promise<Listing> => {
    const results = readAhead(some, (file) =>
      Promise.allSettled([readFile(repository, file, isFresh)]),
    )
    for await (const [{ name }, [result]] of results) {
      const id = name.slice(-64)
      if (result.status === 'fulfilled') snapshots.set(id, result.value)
      else {
        snapshots.delete(id)
        if (hasCode(result.reason, 'damaged-data')) damagedIds.push(id)
        else if (!hasCode(result.reason, 'not-found')) throw result.reason
      }
    }
    return { snapshots: [...snapshots.values()].sort(compareBackups), damagedIds }
  }
  const listing = await readAll(files.values(), false)
  if (repository.cache === undefined) return listing
  return await readAll(
    selectVital(listing).flatMap(({ id }) => files.get(id) ?? []),
    true,
  )
}

/** Reads one snapshot from the target. Throws like `findSnapshot`, or `damaged-data`. */
export async function fetchSnapshot(repository: Repository, prefix: string): Promise<Snapshot> {
  return readFile(
    repository,
    findSnapshot(await listFiles(repository.store, 'snapshots'), prefix),
    true,
  )
}

/** Groups the snapshots that succeed each other: those of one origin, with either files or a stream. */
export function seriesOf(snapshots: readonly Snapshot[]): Snapshot[][] {
  const keyOf = ({ stamp, isStream }: Snapshot): string =>
    `${stamp?.origin.clusterId} ${stamp?.origin.id} ${isStream}`
  return [...Map.groupBy(snapshots, keyOf).values()]
}

function latestOfOrigins({ snapshots }: Listing): Snapshot[] {
  return seriesOf(snapshots)
    .flatMap((series) => series.slice(-1))
    .sort((a, b) => (b.stamp?.sequence ?? 0) - (a.stamp?.sequence ?? 0))
    .slice(0, freshOriginsMax)
}

function readFile(repository: Repository, file: StoredFile, isFresh: boolean): Promise<Snapshot> {
  const parse = (value: unknown): Snapshot => parseSnapshot(file.name.slice(-64), value)
  return readJsonFile(
    repository,
    file.name,
    parse,
    repository.cache?.read('snapshots', file, isFresh),
  )
}

/** Returns the path that the snapshots of a volume, a directory or a single file have. */
export function pathOf(name: string): string {
  return name.startsWith('/') ? name : `/${name}`
}

/** Makes the added blobs durable, and then writes their snapshot. */
export async function writeSnapshot(
  packs: Packs,
  fields: { timeMs: number; path: string; tree: string; sizeBytes: number; isStream: boolean },
  stamp: BackupStamp,
): Promise<Snapshot> {
  const { repository } = packs.lock
  await packs.flush()
  await packs.lock.confirm()
  const file = {
    time: formatTime(fields.timeMs),
    tree: fields.tree,
    paths: [fields.path],
    hostname: repository.hostname,
    tags: [...(fields.isStream ? [streamTag] : []), ...tagsOf(stamp)],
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
  const stamp = stampOf(tagList)
  return {
    id,
    timeMs,
    hostname: check.shown(256)(hostname ?? '', 'hostname'),
    paths: texts(paths ?? [], 'paths'),
    tree: readId(tree, 'tree'),
    ...defined({ sizeBytes: readTotal(summary ?? {}), stamp }),
    isStream: tagList.includes(streamTag),
    isOwn: stamp !== undefined || tagList.includes(releasedTag),
  }
}
