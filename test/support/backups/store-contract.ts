// Checks the behaviour that every backup store must have.

import { execFile } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { closeSync, openSync, writeFileSync } from 'node:fs'
import { promisify } from 'node:util'
import type { Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import type { Store } from '../../../agent/volume/contracts.ts'
import { backUpStream } from '../../../agent/volume/restic/backup.ts'
import { dump } from '../../../agent/volume/restic/restore.ts'
import { openStore } from '../../../agent/volume/stores/open-store.ts'
import { type BackupTarget, parseTarget } from '../../../core/object/volume/backup-target.ts'
import { listSnapshots, origin } from '../../agent/volume/restic/support.ts'
import { scratchDirectory } from '../scratch.ts'

export function targetAt(repository: string, more = ''): BackupTarget {
  return parseTarget(Buffer.from(`RESTIC_REPOSITORY=${repository}\nRESTIC_PASSWORD=pw\n${more}`))
}

/** `open` returns a store for a repository of an empty target. */
export async function checkStore(t: Test, open: (repository: string) => Store): Promise<void> {
  const [store, neighbor] = [open('db=2f=@n1'), open('db=2f=@n12')]
  try {
    const list = async (directory: string) =>
      (await store.list(directory)).map(({ name, sizeBytes }) => `${name} ${sizeBytes}`).sort()
    const read = async (name: string, offset: number, sizeBytes: number) =>
      Buffer.from(await store.read(name, { offset, sizeBytes }))
    t.same(await list('keys'), [], 'a missing repository is empty')
    await t.rejects(store.read('config'), { code: 'not-found' })
    await store.remove('locks/absent')

    const pack = randomBytes(5_000_001)
    const names = ['00/a', '00/b', '3f/c', '3f/d', 'ff/e', 'ff/f', 'ff/g'].map((n) => `data/${n}`)
    await Promise.all(names.map((name) => store.write(name, Buffer.from(name))))
    await Promise.all([store.write('data/00/a', pack), neighbor.write('data/00/z', pack)])
    await store.write('database', Buffer.alloc(0))
    t.same(await list('data'), ['data/00/a 5000001', ...names.slice(1).map((name) => `${name} 9`)])
    t.equal((await list('')).length, names.length + 1, 'another repository is not listed')
    t.ok(
      (await store.list('data')).every(({ modifiedMs = 0 }) => modifiedMs > 1e12),
      'files have times',
    )
    t.ok(pack.equals(await store.read('data/00/a')), 'a write replaces the file')
    t.equal((await store.read('database')).length, 0)
    t.ok(pack.subarray(70_001, 170_001).equals(await read('data/00/a', 70_001, 100_000)))
    t.equal(String(await read('data/00/b', 5, 100)), '00/b', 'a range ends with the file')
    t.equal((await read('data/00/b', 100, 5)).length, 0)

    const fd = openSync(`${scratchDirectory(t)}/pack`, 'w+')
    t.teardown(() => closeSync(fd))
    writeFileSync(fd, pack)
    await Promise.all([
      store.write('data/11/file', { fd, length: 3_000_001 }),
      store.write('data/11/view', pack.subarray(7, 600_000)),
    ])
    t.ok(pack.subarray(0, 3_000_001).equals(await store.read('data/11/file')), 'a file is a source')
    t.ok(pack.subarray(7, 600_000).equals(await store.read('data/11/view')), 'a view is a source')

    await store.remove('data/00/a')
    await t.rejects(read('data/00/a', 0, 1), { code: 'not-found' })
    for (const name of ['../x', '/x', 'data/../../x', 'a\0b']) {
      await t.rejects(store.write(name, pack.subarray(0, 1)), { code: 'invalid-argument' })
    }
    await t.rejects(store.write('short', { fd, length: pack.length + 1 }), { code: 'internal' })
  } finally {
    await Promise.all([store.close(), neighbor.close()])
  }
}

/** Checks that restic reads a repository that Skep has created, and that Skep reads restic's backup. */
export async function checkWithRestic(t: Test, repository: string, more = ''): Promise<void> {
  const variables = Object.fromEntries(
    more
      .split('\n')
      .filter(Boolean)
      .map((line) => line.split('=')),
  )
  const env = { PATH: process.env['PATH'], ...variables, RESTIC_PASSWORD: 'pw' }
  const restic = async (args: string[], input = ''): Promise<string> => {
    const words = ['--no-cache', '-r', `${repository}/db=2f=@n1`, ...args]
    const running = promisify(execFile)('restic', words, { env, maxBuffer: 2 ** 24 })
    running.child.stdin?.end(input)
    return (await running).stdout
  }
  const store = openStore(targetAt(repository, more), 'db=2f=@n1')
  const access = { store, password: 'pw', nodeId: 'n1', hostname: 'n1', clock: systemClock }
  try {
    const text = randomBytes(1_500_000).toString('hex')
    const ours = await backUpStream({
      origin,
      access,
      fileName: 'ours',
      stream: [Buffer.from(text)],
    })
    t.ok((await restic(['dump', ours.id, 'ours'])) === text, 'restic reads the backup')
    await restic(['backup', '--stdin'], 'from restic')
    t.match(await restic(['check', '--read-data']), 'no errors were found')
    const theirs = (await listSnapshots(access)).find(({ id }) => id !== ours.id)
    const chunks: Buffer[] = []
    await dump({
      access,
      snapshotId: theirs?.id ?? '',
      write: (bytes) => void chunks.push(Buffer.from(bytes)),
    })
    t.match(chunks.join(''), 'from restic')
  } finally {
    await store.close()
  }
}
