// Opens and creates repositories in restic's format, and reads and writes their JSON files.
// "References" in restic's manual specifies the format. A repository is untrusted input.
//
//   config       The format version. Version 2 adds compression with zstd.
//   keys/        The master key, once for each password (keys.ts).
//   data/        Packs, which hold the blobs (packs.ts). A blob is a part of a file, or a tree.
//   index/       The position of each blob in the packs (blob-index.ts).
//   snapshots/   One file for each backup, which names its root tree (snapshots.ts, tree.ts).
//   locks/       The processes that are using the repository (lock.ts).
//   damaged/, checked/   Skep's own records of damaged packs (damage.ts).
//
// Packs are written before the index that lists them, and the index before the snapshot. Deletions
// follow the opposite order. An interruption at any point therefore leaves a valid repository.

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { formatTime } from '../../../core/base/time.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { compressInto, decompressInto } from '../../../net/native/zstd.ts'
import { count, field, invalid, type Reader } from '../../../net/wire/check.ts'
import type { Clock } from '../../base/clock.ts'
import type { Store, StoredFile } from '../contracts.ts'
import { createPolynomial } from './chunks.ts'
import type { FileCache } from './file-cache.ts'
import { createKey, decrypt, encrypt, idOf, type Key, openKey, readKeyFile } from './keys.ts'

export interface RepositoryAccess {
  readonly store: Store
  readonly cache?: FileCache | undefined
  readonly password: string
  /** Identifies this node's locks. A node must run only one job at a time in a repository. */
  readonly nodeId: string
  readonly hostname: string
  readonly clock: Clock
  /** Receives a sentence about damage or another problem that does not fail the job. */
  readonly warn?: (message: string) => void
}

export interface Repository extends RepositoryAccess {
  readonly key: Key
  readonly version: number
}

type Directory = 'keys' | 'data' | 'index' | 'snapshots' | 'locks' | 'damaged' | 'checked'

/** The limit for JSON that is parsed as a whole. */
export const plainBytesMax = 256 * 1024 * 1024
export const repairAdvice = 'see "Repair a repository" in docs/backup-targets.md'
/** Each attempt to open a key takes a fraction of a second. Restic has the same limit. */
const keysMax = 20
/** A compressed JSON file starts with this byte. */
export const compressedMark = 2
const idPattern = /^[0-9a-f]{64}$/

/** Throws `not-found` if the store holds no repository, or `unauthenticated`. */
export async function openRepository(access: RepositoryAccess): Promise<Repository> {
  const found = await findRepository(access)
  if (found === undefined) throw new CodedError('not-found', 'there are no backups')
  return found
}

/** Returns undefined if the store holds no repository. */
export async function findRepository(access: RepositoryAccess): Promise<Repository | undefined> {
  const config = await readConfig(access.store)
  if (config === undefined) return void access.cache?.clear()
  for (const { name } of (await listFiles(access.store, 'keys')).slice(0, keysMax)) {
    const file = await access.store.read(name)
    const key = parsing(name, () => openKey(readKeyFile(parseJson(file)), access.password))
    // An interrupted creation leaves a key that does not belong to the configuration.
    const plain = key && decrypt(key, config)
    if (key === undefined || plain === undefined) continue
    const version = parsing('config', () => field('config', 'version', count())(parseJson(plain)))
    if (version === 1 || version === 2) return { ...access, key, version }
    const problem = `the repository has format version ${version}, but Skep supports only 1 and 2`
    throw new CodedError('not-supported', problem)
  }
  throw new CodedError(
    'unauthenticated',
    "the password does not open the repository; check RESTIC_PASSWORD in the target's secret, and either put the earlier password back or choose a new location",
  )
}

export async function openOrCreateRepository(access: RepositoryAccess): Promise<Repository> {
  const found = await findRepository(access)
  if (found !== undefined) return found
  const { store, clock } = access
  const { key, file } = createKey(access.password, formatTime(clock.nowMs()))
  const id = idOf(clock.randomBytes(32))
  const config = { version: 2, id, chunker_polynomial: createPolynomial(clock) }
  const leftovers = await listFiles(store, 'keys')
  await store.write(`keys/${idOf(file)}`, file)
  // Restic stops at the first key that the password opens, even if that key is a leftover.
  for (const { name } of leftovers) await removeIfAllowed(store, name)
  await store.write('config', encrypt(key, Buffer.from(JSON.stringify(config))))
  return { ...access, key, version: 2 }
}

async function readConfig(store: Store): Promise<Uint8Array | undefined> {
  try {
    return await store.read('config')
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    // Creating a repository here would replace the keys of the existing data.
    if ((await listFiles(store, 'data')).length > 0) throw damaged('the file config is missing')
    return undefined
  }
}

/** Lists the files whose names are IDs. Other files, such as partial uploads, are ignored. */
export async function listFiles(
  store: Store,
  directory: Directory,
  subdirectory?: string,
): Promise<(StoredFile & { readonly id: string })[]> {
  return (await store.list(subdirectory ? `${directory}/${subdirectory}` : directory))
    .map((file) => ({ ...file, id: file.name.slice(-64) }))
    .filter(({ id, name }) => idPattern.test(id) && name === fileName(directory, id))
}

/** Lists the marks that are in force (damage.ts). */
export async function listMarks(
  store: Store,
  directory: 'damaged' | 'checked',
): ReturnType<typeof listFiles> {
  return (await listFiles(store, directory)).filter(({ sizeBytes }) => sizeBytes === 0)
}

/** Lists the files by their IDs, and deletes the cached files that are gone. */
export async function listCachedFiles(
  { store, cache }: Repository,
  directory: 'index' | 'snapshots',
): Promise<Map<string, StoredFile>> {
  const files = new Map((await listFiles(store, directory)).map((file) => [file.id, file]))
  cache?.retain(directory, (id) => files.get(id))
  return files
}

export function fileName(directory: Directory, id: string): string {
  return directory === 'data' ? `data/${id.slice(0, 2)}/${id}` : `${directory}/${id}`
}

/** Returns false if the store forbids the deletion. */
export async function removeIfAllowed(store: Store, name: string): Promise<boolean> {
  try {
    await store.remove(name)
    return true
  } catch (error) {
    if (hasCode(error, 'permission-denied')) return false
    throw error
  }
}

/**
 * Reads and decrypts an index, a snapshot or a lock. `cached` replaces the request to the store.
 * Throws `not-found` or `damaged-data`.
 */
export async function readPlainFile(
  { store, key }: Repository,
  name: string,
  cached?: Promise<Uint8Array>,
): Promise<Buffer> {
  const sealed = await (cached ?? store.read(name))
  noteBuffer(2 * sealed.length)
  const plain = name.endsWith(idOf(sealed)) ? decrypt(key, sealed) : undefined
  if (plain === undefined) throw damaged(`${name} does not match its checksum`)
  return plain
}

/** Reads a snapshot or a lock. Throws `not-found` or `damaged-data`. */
export async function readJsonFile<T>(
  repository: Repository,
  name: string,
  read: Reader<T>,
  cached?: Promise<Uint8Array>,
): Promise<T> {
  const plain = await readPlainFile(repository, name, cached)
  return parsing(name, () =>
    read(parseJson(plain[0] === compressedMark ? decompress(plain.subarray(1)) : plain)),
  )
}

/** Writes an index, a snapshot or a lock, and returns its ID. */
export async function writeJsonFile(
  { store, key, version }: Repository,
  directory: Directory,
  value: object,
): Promise<string> {
  const json = Buffer.from(JSON.stringify(value))
  const compressed = version === 1 ? undefined : compress(json)
  const plain = compressed ? Buffer.concat([Buffer.of(compressedMark), compressed]) : json
  const sealed = encrypt(key, plain)
  const id = idOf(sealed)
  await store.write(fileName(directory, id), sealed)
  return id
}

/** Returns undefined if the data would grow. */
function compress(plain: Uint8Array): Buffer | undefined {
  return compressInto(Buffer.allocUnsafe(plain.length), plain)
}

/** A JSON file need not state its size. The unused part of a large buffer takes no memory. */
function decompress(bytes: Uint8Array): Buffer {
  for (let roomBytes = 6 * bytes.length + 1024; ; roomBytes *= 4) {
    try {
      return decompressInto(Buffer.allocUnsafe(Math.min(roomBytes, plainBytesMax)), bytes)
    } catch (error) {
      if (roomBytes >= plainBytesMax) throw error
    }
  }
}

function parseJson(bytes: Uint8Array): unknown {
  return JSON.parse(new TextDecoder().decode(bytes))
}

/** The schema of an ID. */
export function readId(value: unknown, name: string): string {
  if (typeof value === 'string' && idPattern.test(value)) return value
  throw invalid(name, 'is not a SHA-256 digest')
}

/** Runs a parser, and reports its failure as damage to `subject`. */
export function parsing<T>(subject: string, parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    throw damaged(`${subject} is invalid (${reasonOf(error)})`)
  }
}

export function damaged(problem: string): CodedError {
  const message = `the repository is damaged: ${problem}; ${repairAdvice}`
  return new CodedError('damaged-data', message)
}
