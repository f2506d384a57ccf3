// Tests the SFTP store against OpenSSH.

import { readFileSync, statfsSync, statSync } from 'node:fs'
import { userInfo } from 'node:os'
import t from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { ServedStore } from '../../../../agent/volume/stores/served-store.ts'
import { checkStore, targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { prepareSsh } from '../../../support/ssh.ts'

const ssh = prepareSsh(t)
const bytes = Buffer.from('x')

t.test('an SFTP server stores a repository in files that only their owner can read', async (t) => {
  const root = `${scratchDirectory(t)}/new $(directory)`
  const target = targetAt(`sftp://${userInfo().username}@far:22/${root}`)
  await checkStore(t, (name) => openStore(target, name))
  t.equal(statSync(`${root}/db=2f=@n1/data/ff/g`).mode & 0o777, 0o600)
  t.equal(ssh.servers().length, 2, 'each store has one connection')
  const children = readFileSync(`/proc/self/task/${process.pid}/children`, 'utf8').split(' ')
  const names = children.filter(Boolean).map((pid) => readFileSync(`/proc/${pid}/comm`, 'utf8'))
  t.notOk(names.includes('ssh\n'), 'closing a store waits for ssh to exit')
})

t.test('a worker cannot fill the disk of a server that another node serves', async (t) => {
  const root = scratchDirectory(t)
  const access = { ...targetAt(`sftp:far:${root}/new`), repositories: ['db'] }
  const store = new ServedStore(access, { clock: systemClock, usage: { sinceMs: 0, bytes: 0 } })
  const { bavail, bsize } = statfsSync(root)
  const request = { type: 'write', repository: 'db', name: 'locks/probe' }
  await t.rejects(store.answer(request, { fd: -1, length: bavail * bsize }, access), {
    code: 'disk-full',
    message: /nearly full/,
  })
  await t.resolves(store.answer(request, bytes, access))
  await store.close()
})

t.test('a failed login is reported with the message of ssh', async (t) => {
  const store = openStore(targetAt('sftp:no-such-user@far:/b'), 'db')
  const message = /ssh to far failed \(.*Permission denied.*without a prompt/
  await t.rejects(store.write('config', bytes), { code: 'unavailable', message })
  await store.close()
})

t.test('a missing ssh is reported', async (t) => {
  const path = process.env['PATH']
  t.teardown(() => {
    process.env['PATH'] = path
  })
  process.env['PATH'] = scratchDirectory(t)
  const store = openStore(targetAt('sftp:far:/b'), 'db')
  await t.rejects(store.list('keys'), { message: /ssh is not installed/ })
  await store.close()
})

t.test('a dropped connection is opened again', async (t) => {
  const store = openStore(targetAt(`sftp:far:${scratchDirectory(t)}`), 'db')
  await store.write('a', bytes)
  const count = ssh.servers().length
  const large = Buffer.alloc(3_000_000, 'x')
  const writes = ['b', 'c'].map((name) => store.write(name, large))
  const children = readFileSync(`/proc/self/task/${process.pid}/children`, 'utf8').match(/\d+/g)
  const client = children?.find((pid) => readFileSync(`/proc/${pid}/comm`, 'utf8') === 'ssh\n')
  process.kill(Number(client), 'SIGKILL')
  await Promise.all(writes)
  t.ok(large.equals(await store.read('c')))
  t.equal(ssh.servers().length, count + 1)
  await store.close()
})

t.test('a silent server times out', async (t) => {
  prepareSsh(t, 'cat 3>&1 >/dev/null')
  const after = (ms: number, callback: () => void) => systemClock.after(ms / 1000, callback)
  const store = openStore(targetAt('sftp:far:/b'), 'db', { clock: { ...systemClock, after } })
  await t.rejects(store.write('config', bytes), { code: 'timeout' })
  await store.close()
})

t.test('a directory that cannot be created is named with the reason', async (t) => {
  prepareSsh(t, 'internal-sftp -P mkdir')
  const store = openStore(targetAt(`sftp:far:${scratchDirectory(t)}/new`), 'db')
  const message = /"mkdir" for far:\S+\/new failed: Permission denied/
  await t.rejects(store.write('config', bytes), { code: 'permission-denied', message })
  await store.close()
})
