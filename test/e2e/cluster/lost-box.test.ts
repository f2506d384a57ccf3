// Follows docs/fleets.md with a central stack and two shops, loses the box in Berlin, and searches its disk.
// The box in Paris uses Docker. All machines are behind NAT.

import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { inspect } from 'node:util'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { realDisk as disk } from '../../../agent/storage/disk.ts'
import { loadNodeKeys } from '../../../agent/storage/keystore.ts'
import { createWorkerStore } from '../../../agent/storage/worker-store.ts'
import { startAgent } from '../../support/agent.ts'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { readAllFiles } from '../../support/stolen-disk.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const [cloud, berlin, paris, spare] = [0, 1, 2, 3]
const timeoutMs = 120_000
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const agents = await Promise.all(
  lab.hosts.map(async (host, place) => {
    host.putBehindNat(place === cloud ? 'cloud' : 'shop')
    const engine = place === paris ? await startEngine(host) : undefined
    return await startAgent(host, {
      hasAddressFlags: false,
      startTimeoutMs: timeoutMs,
      ...(engine && { engine }),
    })
  }),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const manager = cluster.agent(cloud)
const must = (line: string, ...rest: string[]) => manager.mustCli(...line.split(' '), ...rest)

const files = {
  'office/token': 'secret-of-office',
  'office/compose.yaml': `
services:
  api:
    image: nigelpoulton/ddd-web:1.0
    restart: always
    environment: { DB_PASSWORD: variable-of-office }
    secrets: [token]
    ports: ["9090:8080"]
    volumes: [data:/data]
    labels:
      skep.host: office.internal:8080
      skep.backup.schedule: "0 3 1 1 *"
secrets:
  token: { file: ./token }
volumes:
  data:
`,
  'shop/keys/berlin': 'secret-of-berlin',
  'shop/keys/paris': 'secret-of-paris',
  'shop/compose.yaml': `
x-skep-each-node: [node.labels.kind==shop]
services:
  pos:
    image: skep/shell:1
    restart: always
    volumes: [data:/data]
    deploy: { update_config: { monitor: 1s } }
    labels:
      skep.node-secret: api_key=site
      skep.backup.schedule: "0 3 1 1 *"
secrets:
  api_key.berlin: { file: ./keys/berlin }
  api_key.paris: { file: ./keys/paris }
volumes:
  data:
`,
}

function write(name: string, text: string): void {
  mkdirSync(dirname(join(lab.directory, name)), { recursive: true })
  writeFileSync(join(lab.directory, name), text)
}

const deploy = (stack: string) =>
  must(`stack deploy --wait -c ${join(lab.directory, stack, 'compose.yaml')} ${stack}`)

function inShop(node: string, script: string): Promise<string> {
  return waitFor({ what: `the application on ${node}`, timeoutMs }, () =>
    must(`exec shop_pos.${node} sh -c`, script),
  )
}

/** Returns all files of a node's state directory, followed by its decrypted assignments. */
async function readDisk(place: number): Promise<{ text: string; keys: string[] }> {
  const { stateDirectory } = cluster.agent(place)
  const { storageKey } = await loadNodeKeys({ disk, directory: stateDirectory })
  const directory = join(stateDirectory, 'worker')
  const memory = await createWorkerStore({
    disk,
    directory,
    storageKey,
    clock: systemClock,
    log: () => {},
  }).load()
  const decrypted = [
    ...memory.files.map(({ data }) => data),
    ...[
      ...(memory.storage?.groups ?? []).flatMap(({ backups = [] }) => backups),
      ...(memory.storage?.directories ?? []),
    ].map(({ target = '' }) => target),
    inspect(memory, { depth: Infinity, maxArrayLength: Infinity, maxStringLength: Infinity }),
  ]
  const raw = readAllFiles(stateDirectory).map(({ bytes }) => bytes)
  const text = [...raw, ...decrypted].map((each) => Buffer.from(each).toString('latin1')).join('\n')
  return {
    text,
    keys: [...(memory.sites?.sites.values() ?? [])].flatMap((site) =>
      site.certificate ? site.name : [],
    ),
  }
}

const markers = [
  'secret-of-office',
  'variable-of-office',
  'data-of-office',
  'office.internal',
  's3/cr+et',
]
const own = ['secret-of-berlin', 'data-of-berlin', 'common-password']
const foundIn = (text: string) =>
  [...markers, 'secret-of-paris', 'data-of-paris', ...own].filter((each) => text.includes(each))

await t.test('the guide sets up the boxes, their backups and a central stack', async (t) => {
  for (const [name, text] of Object.entries(files)) write(name, text)
  await must('init --trusted-nodes node.role==manager')
  for (const image of [shellImage(), webImage('1.0')]) await importImage(manager, image)
  for (const [place, site] of [
    [berlin, 'berlin'],
    [paris, 'paris'],
  ] as const) {
    const token = await must(
      `token create -q ${site} --uses 1 --label kind=shop --label site=${site}`,
    )
    await cluster.must(place, 'join', token, lab.host(cloud).publicAddress)
  }
  const program = join(import.meta.dirname, '../../support/programs/s3-server.program.ts')
  const server = lab.startOnSwitch('s3', [process.execPath, program, '10.99.0.1'])
  const origin = await waitFor({ what: 'S3', timeoutMs }, () => /http:\S+/.exec(server.log())?.[0])
  write(
    'backup.env',
    `RESTIC_REPOSITORY=s3:${origin}/bucket/shops\nRESTIC_PASSWORD=common-password\nSKEP_NODE=n1\n${s3Credentials}`,
  )
  await must(`secret create backup ${join(lab.directory, 'backup.env')}`)
  await deploy('office')
  await deploy('shop')
  await must('exec office_api sh -c', 'echo data-of-$(echo office) >/data/rows')
  await must('volume backup office_data')
  for (const [node, site] of [
    ['n2', 'berlin'],
    ['n3', 'paris'],
  ]) {
    t.equal(
      await inShop(node, `echo data-of-$(echo ${site}) >/data/rows; cat /run/secrets/api_key`),
      `secret-of-${site}`,
    )
    await must(`volume backup --node ${node} shop_data`)
  }
  const status = await waitFor({ what: 'a quiet status', timeoutMs }, () => must('status'))
  t.notMatch(status, 'trusted-nodes')
})

await t.test('a box reaches neither the port nor the network of the central stack', async (t) => {
  t.match((await lab.host(cloud).run(['ss', '-ltn'])).stdout, /:9090 /)
  for (const place of [berlin, paris]) {
    t.notMatch((await lab.host(place).run(['ss', '-ltn'])).stdout, /:(9090|80|443) /)
    const run = 'container run --rm --network office_default skep/shell:1 true'
    t.match(await cluster.cli(place, ...run.split(' ')), { stderr: 'is not a trusted node' })
  }
})

await t.test("the lost box's disk has only its own site, and the common password", async (t) => {
  await lab.host(berlin).powerOff()
  const lost = await readDisk(berlin)
  t.same([foundIn(lost.text), lost.keys], [own, []])
  const central = await readDisk(cloud)
  t.same(
    [foundIn(central.text).slice(0, markers.length), central.keys],
    [markers, ['office.internal']],
    'the search can find them',
  )
})

await t.test('its replacement has its data and a new secret', async (t) => {
  await cluster.awaitNodes((lines) =>
    lines.some(({ hostname, status }) => hostname === 'n2' && status === 'Down'),
  )
  const { stderr } = await manager.cli('node', 'rm', '--force', 'n2')
  t.same(stderr.match(/The (secret|password|backup target|private key) [\w.]+/g), [
    'The secret shop_api_key.berlin',
    'The password of',
  ])
  write('shop/keys/berlin', 'next-secret')
  await deploy('shop')
  await cluster.must(spare, 'join', await must('token worker -q'), lab.host(cloud).publicAddress)
  await waitFor(
    { what: 'the new box', timeoutMs },
    async () => (await must('node inspect --format {{.Status.State}} n4')) === 'ready',
  )
  await must('node replace n2 n4')
  t.equal(
    await inShop('n4', 'echo $(cat /data/rows /run/secrets/api_key)'),
    'data-of-berlin next-secret',
  )
  await must('volume backup --node n4 shop_data')
  t.equal((await must('volume backups -q --node n4 shop_data')).split('\n').length, 2)
  t.equal(await inShop('n3', 'cat /data/rows'), 'data-of-paris')
})

await t.test('a later change of the setting lists what it stops', async (t) => {
  await must('swarm update --trusted-nodes all')
  await must('service create --name probe --constraint node.hostname==n4 skep/shell:1')
  await waitFor({ what: 'the central port on a box', timeoutMs }, async () =>
    (await lab.host(spare).run(['ss', '-ltn'])).stdout.includes(':9090 '),
  )
  t.match(
    await must('swarm update --trusted-nodes node.role==manager'),
    /trusted: n3 and n4.*\nprobe.1 +n4 +The task stops/s,
  )
  await waitFor({ what: 'the end of the port and the task', timeoutMs }, async () => {
    const isOpen = (await lab.host(spare).run(['ss', '-ltn'])).stdout.includes(':9090 ')
    return !isOpen && !(await cluster.must(spare, 'container', 'ls', '-a')).includes('probe')
  })
})
