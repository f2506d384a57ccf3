// Tests the exchange of listening sockets with a release that has no traffic process.

import { spawn } from 'node:child_process'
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
import { copyHeldSockets, endHolder, registerHolder } from '../../../agent/traffic/socket-holder.ts'
import { localAddress, openUdpSocket } from '../../../net/linux/sockets/socket.ts'

/** Starts a holder as a released agent does. */
function openHeld(test: Pick<typeof t, 'teardown'>, count: number) {
  const directory = mkdtempSync(join(tmpdir(), 'skep-holder-'))
  const path = join(directory, 'holder')
  const fds = Array.from({ length: count }, () => openUdpSocket({ host: '127.0.0.1', port: 0 }))
  const ports = fds.map((fd) => localAddress(fd).port)
  const child = spawn('sleep', ['300'], { stdio: ['ignore', 'ignore', 'ignore', ...fds] })
  child.unref()
  test.teardown(() => {
    if (!isFree(ports[0])) child.kill()
    rmSync(directory, { recursive: true })
  })
  const sockets = fds.map((fd, at) => ({
    name: `socket ${at}`,
    fd: at + 3,
    inode: fstatSync(fd).ino,
  }))
  const holder = { pid: child.pid ?? 0, sockets }
  writeFileSync(path, JSON.stringify(holder))
  for (const fd of fds) closeSync(fd)
  return { path, ports, holder }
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
  const { path, ports } = openHeld(t, 200)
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

t.test('a registered traffic process ends a holder, and is itself left alone', async (t) => {
  const [released, traffic] = [openHeld(t, 1), openHeld(t, 1)]
  registerHolder(released.path, traffic.holder)
  t.ok(isFree(released.ports[0]))
  t.match(JSON.parse(readFileSync(released.path, 'utf8')), traffic.holder)
  t.same(copyHeldSockets(released.path), [])
  endHolder(released.path)
  t.notOk(isFree(traffic.ports[0]))
})

t.test(
  'a damaged or outdated file affects no process, and unknown fields are ignored',
  async (t) => {
    const { path } = openHeld(t, 1)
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
