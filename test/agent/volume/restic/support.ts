// Provides a volume and a repository in scratch directories.

import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import * as fs from 'node:fs'
import type { Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import type { Store } from '../../../../agent/volume/contracts.ts'
import { type BackupOptions, backUp } from '../../../../agent/volume/restic/backup.ts'
import { forget } from '../../../../agent/volume/restic/forget.ts'
import { withLock } from '../../../../agent/volume/restic/lock.ts'
import { Packs } from '../../../../agent/volume/restic/packs.ts'
import { prune } from '../../../../agent/volume/restic/prune.ts'
import {
  openRepository,
  type RepositoryAccess,
} from '../../../../agent/volume/restic/repository.ts'
import { restore } from '../../../../agent/volume/restic/restore.ts'
import {
  listBackups,
  readListing,
  type Snapshot,
} from '../../../../agent/volume/restic/snapshots.ts'
import { openDirectoryStore } from '../../../../agent/volume/stores/directory-store.ts'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { expiredOf } from '../../../../core/object/volume/retention.ts'
import type { Retention } from '../../../../core/object/volume/storage-labels.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { cheapenKeys } from './cheap-key.ts'

export const keepNothing = { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 }
export const origin = { clusterId: 'site', id: 'data', epoch: 1, nodeId: asId<NodeId>('a') }

/** Lists the readable snapshots of all origins by their dates. */
export async function listSnapshots(access: RepositoryAccess): Promise<Snapshot[]> {
  return (await listBackups(access)).snapshots.sort((a, b) => a.timeMs - b.timeMs)
}

export function expire({ access, keep }: { access: RepositoryAccess; keep: Retention }) {
  return forget({
    access,
    select: (all) => expiredOf(all, { keep, own: origin, isConfirmed: true }),
  })
}

export function openSite(t: Test) {
  const root = scratchDirectory(t)
  const directory = `${root}/volume`
  fs.mkdirSync(directory)
  const time = { aheadMs: 0 }
  const clock = {
    ...systemClock,
    nowMs: () => systemClock.nowMs() + time.aheadMs,
    steadyMs: () => systemClock.steadyMs() + time.aheadMs,
  }
  const store = openDirectoryStore(root, 'repository')
  const warnings: string[] = []
  const access: RepositoryAccess = {
    store,
    password: 'pässword',
    nodeId: 'a',
    hostname: 'n1',
    clock,
    warn: (message) => void warnings.push(message),
  }
  const source = { access, directory, origin, name: 'data' }
  return {
    root,
    directory,
    repository: `${root}/repository`,
    access,
    source,
    time,
    warnings,
    /** Returns the access with some of the store's methods replaced. */
    through: (methods: Partial<Store>) => ({ ...access, store: { ...store, ...methods } }),
    backUp: async (options: Partial<BackupOptions> = {}) => {
      const [snapshot] = await backUp({ sources: [source], spoolDirectory: root, ...options })
      if (snapshot === undefined) throw new Error('the backup returned no snapshot')
      return snapshot
    },
    /** Restores a snapshot into a new directory, and returns that directory. */
    restore: async (id = 'latest', from = access) => {
      const snapshotId = id === 'latest' ? ((await listSnapshots(from)).at(-1)?.id ?? id) : id
      const restored = fs.mkdtempSync(`${root}/restored-`)
      await restore({ access: from, snapshotId, directory: restored })
      return restored
    },
    /** Removes the given snapshots, and then the data that the others do not need. */
    prune: async (...ids: string[]) =>
      withLock(await openRepository(access), 'exclusive', async (lock) => {
        for (const id of ids) await store.remove(`snapshots/${id}`)
        await prune(await Packs.open(lock), (await readListing(lock.repository)).snapshots)
      }),
    packBytes: async () =>
      (await store.list('data')).reduce((sum, file) => sum + file.sizeBytes, 0),
  }
}

/** Like `openSite`, but the repository gets a cheap key after its first complete backup. */
export function openQuickSite(t: Test): ReturnType<typeof openSite> {
  const site = openSite(t)
  const backUp: typeof site.backUp = async (options) => {
    const snapshot = await site.backUp(options)
    cheapenKeys(site.repository, site.access.password)
    return snapshot
  }
  return { ...site, backUp }
}

/** Describes every entry of a tree, without the code that is under test. */
export function describeTree(root: string, { hasTimes } = { hasTimes: true }): string[] {
  const firstPaths = new Map<bigint, string>()
  const visit = (path: string): string[] => {
    const place = Buffer.from(`${root}${path}`, 'latin1')
    const stats = fs.lstatSync(place, { bigint: true })
    if (!firstPaths.has(stats.ino)) firstPaths.set(stats.ino, path)
    const content = stats.isFile()
      ? createHash('sha256').update(fs.readFileSync(place)).digest('hex')
      : stats.isSymbolicLink() && fs.readlinkSync(place, 'latin1')
    const { mode, uid, gid, mtimeNs, rdev, ino } = stats
    const line = [
      path,
      mode.toString(8),
      uid,
      gid,
      hasTimes && mtimeNs,
      rdev,
      firstPaths.get(ino),
      content,
    ]
    const names = stats.isDirectory() ? fs.readdirSync(place, 'latin1').sort() : []
    return [line.join(' '), ...names.flatMap((name) => visit(`${path}/${name}`))]
  }
  return visit('')
}

export function writeAt(path: string, offset: number, bytes: Uint8Array): void {
  const fd = fs.openSync(path, 'r+')
  fs.writeSync(fd, bytes, 0, bytes.length, offset)
  fs.closeSync(fd)
}

/** Creates files with unusual names, modes, times, links and holes. */
export function fillTree(directory: string, random: (count: number) => Uint8Array): void {
  const at = (name: string): Buffer => Buffer.from(`${directory}/${name}`, 'latin1')
  fs.mkdirSync(at('sub/deep/empty'), { recursive: true })
  const names = [
    'sub.x',
    'sub-x',
    'a "b" \\n',
    'new\nline\x07',
    '\xff\xfe',
    '"inode":1',
    '__proto__',
  ]
  for (const name of names) fs.writeFileSync(at(name), name)
  fs.writeFileSync(`${directory}/größe 😀 \u200b\u{e0001}`, 'text '.repeat(1000))
  fs.writeFileSync(at('empty'), '')
  fs.writeFileSync(at('sub/video'), random(5_000_001))
  fs.writeFileSync(at('sub/deep/pages'), random(100 * 8192))
  fs.writeFileSync(at('sparse'), '')
  writeAt(`${directory}/sparse`, 20_000_000, random(100))
  fs.linkSync(at('sub/video'), at('video-link'))
  fs.symlinkSync('../outside/größe', at('link'))
  fs.chmodSync(at('sub.x'), 0o6751)
  fs.chmodSync(at('sub/deep'), 0o1777)
  fs.utimesSync(at('sub-x'), new Date(-1500), new Date(-1500))
  fs.chmodSync(directory, 0o750)
}

/** Creates a directory whose tree has 10 MB, which is too large to be held in memory. */
export function fillLargeDirectory(directory: string): void {
  fs.mkdirSync(directory)
  // JSON needs six bytes for each of these characters.
  for (let at = 0; at < 420; at++) fs.symlinkSync('\x01'.repeat(4000), `${directory}/${at}`)
}

/** Runs small-heap.program.ts, which fails if it needs a larger heap than this. */
export function runInSmallHeap({ root, access }: ReturnType<typeof openSite>, ...words: string[]) {
  const flags = ['--max-old-space-size=32', '--max-semi-space-size=2', '--no-warnings']
  const program = `${import.meta.dirname}/small-heap.program.ts`
  const args = [...flags, program, root, access.password, ...words]
  return JSON.parse(execFileSync(process.execPath, args, { encoding: 'utf8' }))
}
