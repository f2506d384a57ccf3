// Removes volumes, stacks and nodes, and checks what is kept, what is named and what works afterwards.
// n2 uses Docker, and n3 uses the built-in runtime.

import { mkdirSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { selectVariants } from '../../support/variants.ts'
import { n1, n2, n3, openCounterSite } from './counter-site.ts'

const site = await openCounterSite(t)
const { directory } = site.lab
const target = `RESTIC_REPOSITORY=${directory}/target\nRESTIC_PASSWORD=pw\nSKEP_NODE=n3`
mkdirSync(`${directory}/target`)
await site.agent(n1).cliWith(target, 'secret', 'create', 'backup', '-')

const list = (): Promise<string> => site.must(n1, 'volume', 'ls')
const keys = Array.from({ length: 10 }, (_, at) => `v${at}`)

/** Deploys a service that adds a line to ten volumes at each start, and returns its node. */
async function deploy(constraint: string): Promise<number> {
  const script = 'trap exit TERM; for v in /v?; do echo started >>$$v/log; done; sleep 999 & wait'
  const db = {
    image: 'skep/shell:1',
    command: ['sh', '-c', script],
    volumes: keys.map((key) => `${key}:/${key}`),
    deploy: {
      placement: { constraints: [constraint] },
      labels: {
        'skep.volume.copies': '2',
        'skep.volume.interval': '1s',
        'skep.backup.schedule': '0 3 1 1 *',
      },
    },
  }
  const volumes = Object.fromEntries(keys.map((key) => [key, {}]))
  const file = `${directory}/ten.yaml`
  writeFileSync(file, JSON.stringify({ services: { db }, volumes }))
  await site.must(n1, 'stack', 'deploy', '--detach', '--resolve-image', 'never', '-c', file, 'ten')
  await site.awaitRunning('ten_db', 1)
  return /ten_v0 +n2 +(In use|Attached)/.test(await list()) ? n2 : n3
}

const down = (): Promise<string> => site.must(n1, 'stack', 'down', '-v', '--force', 'ten')

for (const next of selectVariants(['copy', 'primary', 'offline'], ['copy'])) {
  t.test(`a stack starts empty directly after the removal of its volumes (${next})`, async (t) => {
    const primary = await deploy('node.role==worker')
    const copy = n2 + n3 - primary
    await site.awaitCopy(copy, 'ten_v9')
    if (next === 'offline') await site.agent(copy).kill()
    for (const place of next === 'copy' ? [copy, primary] : [primary]) {
      await down()
      await deploy(`node.hostname==n${place + 1}`)
      t.equal(
        await site.until('the log', () => site.inVolume(place, 'ten_v9', 'cat log')),
        'started',
      )
    }
    if (next === 'offline') await site.agent(copy).start()
    await down()
    const left = next === 'offline' ? /ten_v\d / : /ten_/
    await site.until('the end of all volumes', async () => !left.test(await list()))
  })
}

for (const place of [n2, n3]) {
  t.test(`a volume can be removed once only finished tasks mount it (n${place + 1})`, async (t) => {
    const name = `db${place + 1}`
    await site.startCounter(name, place, '--constraint', `node.hostname==n${place + 1}`)
    t.match((await site.cli(n1, 'volume', 'rm', name)).stderr, `service ${name} mounts the volume`)
    await site.must(n1, 'service', 'update', '-d', '--mount-add', `src=${name}_new,dst=/data`, name)
    await site.awaitCounting(place, `${name}_new`)
    await site.must(n1, 'volume', 'rm', name)
    t.notOk(await site.hasVolume(place, name))
  })
}

t.test("only a prune on Docker's own socket deletes a stopped service's data", async (t) => {
  await site.must(n1, 'volume', 'backup', 'db2_new')
  const [aside = ''] =
    /\w+_before-[\d-]+/.exec(await site.must(n1, 'volume', 'restore', 'db2_new')) ?? []
  await site.must(n1, 'service', 'scale', '--detach', 'db2=0')
  const [engine] = site.engines
  await site.until('an unused volume', async () => {
    await engine?.request({ method: 'POST', path: '/containers/prune' })
    return !/db2_new +n2 +(In use|Attached)/.test(await list())
  })
  const prune = { method: 'POST', path: '/v1.41/volumes/prune' } as const
  t.strictSame(await site.agent(n2).json(prune), { VolumesDeleted: [], SpaceReclaimed: 0 })
  await site.must(n1, 'volume', 'create', '--node', 'n2', 'spare')
  t.match(await site.cli(n1, 'volume', 'prune', '--all', '--force'), {
    stderr: 'Only n2 has volume spare.',
    stdout: /^Deleted Volumes:\nspare\n\n/,
  })
  await engine?.request(prune)
  await site.awaitStatus(new RegExp(`^(?!.*${aside}).*db2_new on n2 is missing`))
  t.notMatch(await list(), aside)
})

t.test('the backups from before an accepted move expire, except for the last', async (t) => {
  await site.must(n1, 'service', 'update', '--detach', '--label-add', 'skep.backup.keep=2', 'db3')
  const backUpTwice = async (): Promise<readonly string[]> => {
    for (const _ of [1, 2]) await site.must(n1, 'volume', 'backup', 'db3_new')
    return (await site.must(n1, 'volume', 'backups', '--quiet', 'db3_new')).split('\n')
  }
  const before = await backUpTwice()
  await site.inVolume(n3, 'db3_new', 'mv "$0" "$0.old"; cp -a "$0.old" "$0"')
  await site.must(n1, 'volume', 'accept', 'db3_new')
  await site.awaitRunning('db3', 1)
  const after = await backUpTwice()
  t.strictSame(
    [before.length, after.length, after.filter((id) => before.includes(id)).length],
    [2, 3, 1],
  )
})

t.test('every step of retiring a worker names its volume and its backups', async (t) => {
  const named = { code: 0, stderr: /volume db3_new.*Only n3 has the backups/s }
  t.match(await site.cli(n1, 'node', 'update', '--availability', 'drain', '--wait', 'n3'), named)
  t.match((await site.cli(n1, 'volume', 'rm', 'db3_new')).stderr, 'service db3 mounts the volume')
  t.match(await site.cli(n3, 'leave'), named)
  t.match(await site.cli(n1, 'node', 'rm', '--force', 'n3'), named)
})

t.test(
  'a worker without a manager keeps used volumes, and names them when it leaves',
  async (t) => {
    await site.must(n1, 'volume', 'accept', 'db2_new')
    await site.must(n1, 'service', 'scale', '--detach', 'db2=1')
    await site.awaitCounting(n2, 'db2_new')
    await site.must(n1, 'service', 'rm', 'db2')
    await site.until(
      'an unused volume',
      async () => !/db2_new +n2 +(In use|Attached)/.test(await list()),
    )
    await site.agent(n1).stop()
    await site.agent(n2).json({ method: 'POST', path: '/v1.41/volumes/prune' })
    t.ok(await site.hasVolume(n2, 'db2_new'))
    t.match(await site.cli(n2, 'leave'), { code: 0, stderr: /No manager could confirm.*db2_new/ })
  },
)
