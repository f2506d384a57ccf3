// Fills a repository with many snapshots, and counts the reads of the jobs that a node runs on it.

import * as fs from 'node:fs'
import { dirname } from 'node:path'
import { Repositories } from '../../../../agent/volume/backups/repositories.ts'
import { withLock } from '../../../../agent/volume/restic/lock.ts'
import { Packs } from '../../../../agent/volume/restic/packs.ts'
import {
  openOrCreateRepository,
  type RepositoryAccess,
} from '../../../../agent/volume/restic/repository.ts'
import { readListing, writeSnapshot } from '../../../../agent/volume/restic/snapshots.ts'
import { parseTarget } from '../../../../core/object/volume/backup-target.ts'
import { nextStamp } from '../../../../core/object/volume/retention.ts'
import { s3Credentials, startS3Server } from '../../../support/backups/s3-server.ts'
import { keepNothing, origin } from './support.ts'

/** The repository is `root`/repository, and `directory` is the volume. */
interface Site {
  readonly root: string
  readonly directory: string
  readonly access: RepositoryAccess
}

/** Each snapshot gets its own data pack, tree pack and index file. Nothing is synced, to save time. */
export async function addSnapshots({ root, access }: Site, count: number): Promise<void> {
  const path = (name: string): string => `${root}/repository/${name}`
  const repository = await openOrCreateRepository(access)
  let { snapshots } = await readListing(repository)
  const store: typeof access.store = {
    ...access.store,
    write: async (name, bytes) => {
      fs.mkdirSync(dirname(path(name)), { recursive: true })
      fs.writeFileSync(path(name), bytes as Uint8Array)
    },
    list: async (directory) =>
      directory === 'locks'
        ? fs.globSync('locks/*', { cwd: path('') }).map((name) => ({ name, sizeBytes: 1 }))
        : access.store.list(directory),
  }
  await withLock({ ...repository, store }, 'append', async (lock) => {
    const packs = await Packs.open(lock)
    const add = async (type: 'data' | 'tree', value: unknown): Promise<string> =>
      packs.index.idOf(await packs.add(type, Buffer.from(JSON.stringify(value))))
    for (let at = 0; at < count; at++) {
      const content = [await add('data', at)]
      const subtree = await add('tree', { nodes: [{ name: 'file', type: 'file', content }] })
      const tree = await add('tree', { nodes: [{ name: 'data', type: 'dir', subtree }] })
      const fields = { timeMs: Date.now(), path: '/data', tree, sizeBytes: 1, isStream: false }
      const stamp = nextStamp(snapshots, {
        ...fields,
        origin,
        weightBytes: 4096,
        bootId: '',
        bootMs: 0,
      })
      snapshots = [await writeSnapshot(packs, fields, stamp)]
    }
  })
}

/** Serves a copy of the repository over S3. */
export async function serveHistory(site: Site) {
  const server = await startS3Server({ pageKeys: 1000 })
  for (const { name } of await site.access.store.list('')) {
    server.objects.set(`repository/${name}`, fs.readFileSync(`${site.root}/repository/${name}`))
  }
  const location = `s3:${server.origin}/bucket`
  const secret = `${s3Credentials}RESTIC_REPOSITORY=${location}\nRESTIC_PASSWORD=${site.access.password}`
  const countReads = async (work: () => Promise<unknown>): Promise<number> => {
    let count = 0
    server.intercept = ({ method, url }) => {
      if (method === 'GET' && !url?.includes('?')) count++
      return undefined
    }
    await work()
    return count
  }
  /** Stores a backup and applies the retention as a node does. */
  const backUp = async (last: number, { isTested = false } = {}): Promise<void> => {
    const { root, directory, access } = site
    const repositories = new Repositories({
      input: {
        target: parseTarget(Buffer.from(secret)),
        nodeId: access.nodeId,
        subjects: [{ name: 'data', repository: 'repository', asker: origin, isExpected: true }],
        cacheDirectory: `${root}/cache`,
      },
      send: async () => undefined,
      signal: new AbortController().signal,
    })
    const { snapshots, error } = await repositories.backUp(
      () => repositories.run({ type: 'files', directories: [directory], spool: `${root}/spool` }),
      { keep: { ...keepNothing, last }, isConfirmed: () => true },
    )
    if (error !== undefined) throw new Error(error)
    if (!isTested) return
    await repositories.list()
    const directories = [fs.mkdtempSync(`${root}/test-`)]
    await repositories.run({ type: 'restore', snapshots, directories })
  }
  return { location, secret, countReads, backUp, close: server.close }
}
