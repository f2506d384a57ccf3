// Moves volumes and pinned directories between both runtimes while a task writes to them.

import { existsSync } from 'node:fs'
import t from 'tap'
import type { MoveJson } from '../../../core/status/volume/volume-json.ts'
import { trafficOf } from '../../support/images/transfers.ts'
import { n1, n2, n3, openCounterSite } from './counter-site.ts'

const site = await openCounterSite(t)
const move = (...args: readonly string[]): Promise<string> => site.must(n1, 'volume', 'mv', ...args)
const awaitGone = (place: number, name: string): Promise<boolean> =>
  site.until(`removal of ${name}`, async () => !(await site.hasVolume(place, name)))

t.test('a volume leaves Docker through a relay with all writes and metadata', async (t) => {
  await site.startCounter('app', n2)
  const list = 'stat -c "%n %u:%g %a %h %s %Y" private private/* && du -k private/sparse'
  const before = await site.inVolume(
    n2,
    'app',
    `mkdir -m 700 private; echo x >private/file; ln private/file private/link
     truncate -s 1G private/sparse; ln -s /etc private/out; chown -hR 70:71 private; ${list}`,
  )
  t.match(await move('app', 'n3'), /volume app is now on n3/)
  t.equal(await site.awaitCounting(n3, 'app'), 'n2 stopped n3')
  t.equal(await site.inVolume(n3, 'app', list), before)
  await awaitGone(n2, 'app')
})

t.test('a move never overwrites other data of the same name', async (t) => {
  await site.agent(n1).json({ method: 'POST', path: '/volumes/create', body: { Name: 'app' } })
  await site.inVolume(n1, 'app', 'echo mine >file')
  const { code, stderr } = await site.cli(n1, 'volume', 'mv', '--from', 'n3', 'app', 'n1')
  t.equal(code, 1)
  t.match(stderr, /already has/)
  t.equal(await site.inVolume(n1, 'app', 'cat *'), 'mine')
  t.equal(await site.awaitCounting(n3, 'app'), 'n2 stopped n3', 'the task was not stopped')
  await site.must(n1, 'service', 'rm', 'app')
})

t.test('a pinned directory moves with its task', async (t) => {
  const directory = `${site.lab.directory}/srv/data`
  await site.lab.host(n1).run(['mkdir', directory])
  const mount = `type=bind,source=${directory},target=/data`
  await site.startCounter('pinned', n1, '--mount', mount, '--label', 'skep.volume.pin=true')
  await move(directory, 'n2')
  t.equal(await site.awaitCounting(n2, directory), 'n1 stopped n2')
  const records = `${site.agent(n1).stateDirectory}/worker/volume-groups.json`
  await site.until('end of the move on n1', async () => !existsSync(records))
  t.match(await site.inVolume(n1, directory, 'cat log'), /stopped$/, 'the old files remain')
  await site.must(n1, 'service', 'rm', 'pinned')
})

t.test('a move resumes after the leader and both of its ends were killed', async (t) => {
  const sizeBytes = 24 * 2 ** 20
  await site.startCounter('large', n1)
  const sum = await site.inVolume(n1, 'large', `head -c ${sizeBytes} /dev/urandom >big; cksum big`)
  const receivedBytes = async (): Promise<number> => (await trafficOf(site.lab.host(n2))).received
  site.lab.host(n2).throttle({ rate: '40mbit', loss: 0 })
  await move('--detach', 'large', 'n2')
  const to = (await site.nodes()).find(({ hostname }) => hostname === 'n2')?.id
  await site.until('progress', async () => {
    const json = await site.agent(n1).json({ path: `/skep/volumes/large/move?to=${to}` })
    return ((json as MoveJson).Progress?.SentBytes ?? 0) > 0
  })
  // Received bytes that are not yet written are lost with the agent, and a stream can hold a third of this file.
  await site.until('half of the file', async () => {
    const kibibytes = await site.inVolume(n2, 'large', 'du -sk . | cut -f1')
    return Number(kibibytes) * 1024 > 0.6 * sizeBytes
  })
  await Promise.all([n1, n2].map((place) => site.agent(place).kill()))
  const startBytes = await receivedBytes()
  await Promise.all([n1, n2].map((place) => site.agent(place).start()))
  t.equal(await site.awaitCounting(n2, 'large'), 'n1 stopped n2')
  t.equal(await site.inVolume(n2, 'large', 'cksum big'), sum)
  const share = ((await receivedBytes()) - startBytes) / sizeBytes
  t.ok(share < 0.8, `the first part was not sent again (${share.toFixed(2)} of the file)`)
  await awaitGone(n1, 'large')
})
