// Tests published UDP ports with clients that keep one connected socket, on a node without Docker.
// Such a client accepts responses only from the address that it has contacted.

import { writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareNode, shell } from '../support/one-node.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const node = await openBareNode(lab, lab.host(0))
const { host, client } = node
await node.must('swarm', 'init')

// The server responds with its name. If PEER is set, it also starts a flow to that address itself.
const serverProgram = `
const { NAME, PEER } = process.env
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (_, from) => socket.send(NAME, from.port, from.address))
socket.bind(5000, () => PEER && socket.send('greeting', 5000, PEER))
process.on('SIGTERM', () => process.exit(0))
`
const senderProgram = `
const [address, port] = process.argv.slice(1)
const socket = require('node:dgram').createSocket(address.includes(':') ? 'udp6' : 'udp4')
socket.on('error', () => {}).on('message', (name) => console.log(String(name)))
socket.connect(Number(port), address, () => {
  setInterval(() => socket.send('?', () => console.log('sent')), 50)
})
`
const passiveProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (name) => console.log(String(name)))
socket.once('message', (_, from) => setInterval(() => socket.send('?', from.port, from.address), 50))
socket.bind(5000, () => console.log('listening'))
`
// BusyBox has no UDP server, so the host's Node and its libraries are mounted into the container.
const server = join(host.directory, 'server.cjs')
writeFileSync(server, serverProgram)
const lent = [
  [dirname(process.execPath), '/lent'],
  [server, '/server.cjs'],
  ['/usr'],
  ['/lib'],
  ['/lib64'],
]
const program = [
  ...lent.flatMap(([from, to = from]) => ['--mount', `type=bind,src=${from},dst=${to},readonly`]),
  ...[shell, '/lent/node', '/server.cjs'],
]

/** Starts a client, and returns a function that waits until the client has printed a word. */
function startClient(t: Test, ...words: readonly string[]): (word: string) => Promise<void> {
  const name = ['client', ...words.slice(1)].join('-')
  const running = client.start(name, [process.execPath, '-e', ...words])
  t.teardown(() => running.stop())
  return async (word) => {
    const what = `"${word}" from ${name}`
    await waitFor({ what, timeoutMs: 30_000 }, () => running.log().includes(word))
    t.pass(what)
  }
}

t.test('clients of every address of a node follow a replaced task', async (t) => {
  const second = host.address.replace(/\d+$/, '201')
  const second6 = host.address6.replace(/\w+$/, '201')
  for (const words of [[`${second}/24`], [`${second6}/64`, 'nodad']]) {
    t.match(await host.run(['ip', 'address', 'add', 'dev', 'eth0', ...words]), { code: 0 })
  }
  const clients = [
    ...[second, host.address6, second6].map((to) => startClient(t, senderProgram, to, '6000')),
    startClient(t, senderProgram, second, '6001'),
  ]
  const allPrint = (word: string) => Promise.all(clients.map((awaitWord) => awaitWord(word)))
  await allPrint('sent')
  await node.must(
    ...['service', 'create', '--detach', '--name', 'echo', '--env', 'NAME=first'],
    ...['-p', '6000:5000/udp', '-p', 'mode=host,published=6001,target=5000,protocol=udp'],
    ...program,
  )
  await allPrint('first')
  await node.must('service', 'update', '--detach', '--env-add', 'NAME=second', 'echo')
  await allPrint('second')
})

t.test('a flow that a container has started follows the published port', async (t) => {
  const awaitWord = startClient(t, passiveProgram)
  await awaitWord('listening')
  const run = (name: string, ...flags: readonly string[]): Promise<string> =>
    node.must(
      'run',
      '-d',
      '--name',
      name,
      '-e',
      `NAME=${name}`,
      '-p',
      '5000:5000/udp',
      ...flags,
      ...program,
    )
  await run('first', '-e', `PEER=${client.address}`)
  await awaitWord('first')
  await node.must('rm', '--force', 'first')
  await run('second')
  await awaitWord('second')
})
