// Tests the process that holds listening sockets between two agents.

import {
  closeSync,
  existsSync,
  fstatSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import {
  copyHeldSockets,
  endHolder,
  holdSockets,
} from '../../../../agent/daemon/restart/socket-holder.ts'
import { unitText } from '../../../../agent/daemon/service-unit.ts'
import { localAddress, openUdpSocket } from '../../../../net/linux/sockets/socket.ts'
import { waitFor } from '../../../support/wait.ts'

function openHeld(test: Pick<typeof t, 'teardown'>, count: number, seconds: number) {
  const directory = mkdtempSync(join(tmpdir(), 'skep-holder-'))
  const path = join(directory, 'holder')
  test.teardown(() => {
    endHolder(path)
    rmSync(directory, { recursive: true })
  })
  const fds = Array.from({ length: count }, () => openUdpSocket({ host: '127.0.0.1', port: 0 }))
  const ports = fds.map((fd) => localAddress(fd).port)
  holdSockets(
    path,
    fds.map((fd, at) => ({ name: `socket ${at}`, fd })),
    seconds,
  )
  for (const fd of fds) closeSync(fd)
  return { path, ports }
}

function isFree(port = 0): boolean {
  try {
    closeSync(openUdpSocket({ host: '127.0.0.1', port }))
    return true
  } catch {
    return false
  }
}

t.test('a holder keeps many sockets, and their copies are closed on exec', async (t) => {
  const { path, ports } = openHeld(t, 200, 60)
  const copies = copyHeldSockets(path)
  t.same(
    copies.map(({ name, fd }) => [name, localAddress(fd).port]),
    ports.map((port, at) => [`socket ${at}`, port]),
  )
  const flags = /flags:\s+(\d+)/.exec(readFileSync(`/proc/self/fdinfo/${copies[0]?.fd}`, 'utf8'))
  t.ok(Number.parseInt(flags?.[1] ?? '', 8) & 0o2000000)
  for (const { fd } of copies) closeSync(fd)
  t.notOk(isFree(ports[0]))
  endHolder(path)
  t.ok(isFree(ports[0]))
  t.notOk(existsSync(path))
})

t.test('a holder frees its ports at its time limit', async (t) => {
  const { path, ports } = openHeld(t, 1, 1)
  await waitFor({ what: 'free port', timeoutMs: 20_000 }, () => isFree(ports[0]))
  t.same(copyHeldSockets(path), [])
})

t.test(
  'a damaged or outdated file affects no process, and unknown fields are ignored',
  async (t) => {
    const { path } = openHeld(t, 0, 1)
    const fd = openUdpSocket({ host: '127.0.0.1', port: 0 })
    const record = (inode: number): string =>
      JSON.stringify({ pid: process.pid, later: 1, sockets: [{ name: 'a', fd, inode, later: 1 }] })
    for (const text of ['', '{"pid":', '{"pid":0,"sockets":[]}', record(1)]) {
      writeFileSync(path, text)
      t.same(copyHeldSockets(path), [])
      endHolder(path)
    }
    writeFileSync(path, record(fstatSync(fd).ino))
    const copies = copyHeldSockets(path)
    rmSync(path)
    t.match(copies, [{ name: 'a' }])
    for (const one of [{ fd }, ...copies]) closeSync(one.fd)
  },
)

t.test('a reload of the unit restarts the agent on the same socket', async (t) => {
  const reloadOf = (...words: readonly string[]) => /^ExecReload=(.*)$/m.exec(unitText(words))?.[1]
  t.equal(reloadOf('/usr/bin/agent', 'daemon', '--state-dir', '/srv'), '/usr/bin/agent restart')
  t.equal(
    reloadOf('/my bin/agent', 'daemon', '--socket', '/a b', '--log-level', 'debug'),
    '"/my bin/agent" restart --socket "/a b"',
  )
  t.equal(
    reloadOf('/node', 'main.ts', 'daemon', '--socket=/a'),
    '/node main.ts restart --socket=/a',
  )
})
