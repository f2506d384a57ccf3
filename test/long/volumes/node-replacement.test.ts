// Replaces the box of a shop three times, across both runtimes. All machines are behind NAT, and all boxes
// but the last have the same host name.

import { mkdirSync, renameSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { Cluster } from '../../e2e/support/cluster.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const [neighbour, first, second, third, fourth] = [1, 2, 3, 4, 5]
const timeoutMs = 60_000
const lab = await openLab({ hosts: 6 })
t.teardown(() => lab.close())
const agents = await Promise.all(
  lab.hosts.map(async (host, place) => {
    host.putBehindNat(place === 0 ? 'cloud' : 'shop')
    if (place !== 0 && place !== fourth) await host.run(['hostname', 'box'])
    await host.run(['sh', '-c', 'mount -t tmpfs none /srv && mkdir /srv/files'])
    const engine = place === second ? await startEngine(host) : undefined
    const agent = await startAgent(host, { startTimeoutMs: timeoutMs, ...(engine && { engine }) })
    await importImage(agent, shellImage())
    return agent
  }),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const must = (line: string, ...rest: string[]) => cluster.must(0, ...line.split(' '), ...rest)
const cli = (line: string) => cluster.cli(0, ...line.split(' '))
const ids: string[] = []
const target = `${lab.directory}/target`

async function join(place: number, site?: string): Promise<void> {
  await cluster.must(place, 'join', await must('token worker -q'), lab.host(0).publicAddress)
  ids[place] = (await cluster.agent(place).json({ path: '/info' })).Swarm.NodeID
  await awaitState(place, 'ready')
  if (site) await must(`node update --label-add kind=shop --label-add site=${site} ${ids[place]}`)
}

function awaitState(place: number, state: string): Promise<unknown> {
  return waitFor(
    { what: `a node to be ${state}`, timeoutMs },
    async () => (await must(`node inspect --format {{.Status.State}} ${ids[place]}`)) === state,
  )
}

/** Runs a script in the application's container, as soon as there is one. */
async function inApp(place: number, script: string): Promise<string> {
  const task = await waitFor({ what: 'the application', timeoutMs }, async () => {
    const tasks = await cluster.agent(0).json({ path: '/tasks' })
    return tasks.find(
      ({ NodeID, Status, JobIteration }) =>
        NodeID === ids[place] && Status.State === 'running' && !JobIteration,
    )
  })
  return await must(`exec ${task.ID} sh -c`, script)
}

const read = (place: number) => inApp(place, 'echo $(cat /data/log /files/log)')
const backupsOf = async (place: number) =>
  (await must(`volume backups -q --node ${ids[place]} data`)).split('\n')

async function sell(place: number, word: string): Promise<void> {
  await inApp(place, `echo ${word} | tee -a /data/log >/files/log`)
  await must(`volume backup --node ${ids[place]} data`)
}

await must('swarm init')
mkdirSync(target)
writeFileSync(`${target}.env`, `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=secret\nSKEP_NODE=n1`)
await must(`secret create backup ${target}.env`)
await join(neighbour, 'a')
await join(first, 'b')
const create =
  'service create -d --no-resolve-image --stop-grace-period 1s --constraint node.labels.kind==shop --mount src=data,dst=/data'
await must(
  `${create} --name migrate --mode global-job skep/shell:1 sh -c`,
  'echo migrated >>/data/log',
)
await must(
  `${create} --name app --mode global --mount type=bind,src=/srv/files,dst=/files -l skep.volume.pin=true -l skep.backup.schedule=@yearly -l skep.depends-on=migrate:completed skep/shell:1 sleep 1d`,
)
await sell(first, 'apple')
await sell(first, 'pear')
await sell(neighbour, 'other')
const history = await backupsOf(first)
const [neighbourBackup] = await backupsOf(neighbour)
await cluster.agent(first).stop()
await awaitState(first, 'down')

t.test('a mistake or a missing target changes nothing', async (t) => {
  t.match(await cli('node replace box box'), { code: 1, stderr: /seems to be in use/ })
  await join(second, 'b')
  await sell(second, 'empty')
  renameSync(target, `${target}.away`)
  const refused = await cli(`node replace box ${ids[second]}`)
  t.match(refused, { code: 1, stderr: '--accept-loss data' })
  renameSync(`${target}.away`, target)
  t.equal(await read(second), 'migrated empty empty')
})

t.test(
  'an interrupted replacement of a box that started empty is finished by repeating it',
  async (t) => {
    const packs = `${target}/data@box-${ids[first].slice(0, 6)}/data`
    renameSync(packs, `${packs}.away`)
    t.match(await cli(`node replace box ${ids[second]}`), {
      code: 1,
      stdout: 'into directory /srv/files',
    })
    t.match((await cli('status')).stdout, `agent node replace ${ids[first]} ${ids[second]}`)
    renameSync(`${packs}.away`, packs)
    const output = await must(`node replace box ${ids[second]}`)
    t.match(output, new RegExp(`Restored backup ${history[0]} from .* UTC into volume data`))
    t.equal(output.match(/set aside/g)?.length, 1, 'the directory is not restored twice')
    t.equal(await read(second), 'migrated apple pear migrated pear')
    t.match(await must(`node replace box ${ids[second]}`), 'has already replaced')
  },
)

t.test('the old box cannot come back', async (t) => {
  await cluster.agent(first).start()
  await waitFor(
    { what: 'its tasks to stop', timeoutMs },
    async () => (await cluster.agent(first).json({ path: '/containers/json' })).length === 0,
  )
  const result = await cluster.cli(first, 'join', '--readmit', await must('token worker -q'))
  t.match(result, { code: 1, stderr: 'was replaced' })
  await lab.host(first).powerOff()
})

t.test('a box that is lost and removed before its first backup can be replaced', async (t) => {
  await lab.host(second).powerOff()
  await awaitState(second, 'down')
  t.match((await cli(`node rm ${ids[second]}`)).stderr, 'agent node replace')
  await join(third)
  await must(`node replace box ${ids[third]}`)
  t.equal(await read(third), 'migrated apple pear migrated pear')
})

t.test('a box with another name continues the backups', async (t) => {
  await sell(third, 'plum')
  await lab.host(third).powerOff()
  await awaitState(third, 'down')
  await join(fourth)
  // After a theft, the operator has already moved the schedule to a target with another password.
  const next = `RESTIC_REPOSITORY=${target}/next\nRESTIC_PASSWORD=other\nSKEP_NODE=n1`
  await cluster.agent(0).cliWith(next, 'secret', 'create', 'next', '-')
  await must('service update -d --label-add skep.backup.target=next app')
  t.match(await cli('node replace box n6'), { code: 1, stderr: 'with --target, such as backup' })
  t.match(await cli('node replace --target bakup box n6'), {
    code: 1,
    stderr: '"bakup" does not exist',
  })
  await must('node replace --target backup box n6')
  await must('service update -d --label-rm skep.backup.target app')
  t.equal(await read(fourth), 'migrated apple pear migrated plum migrated plum')
  await waitFor({ what: 'a quiet status', timeoutMs }, async () => (await cli('status')).code === 0)
  t.notMatch(await must('status'), /volume|data/)
  t.match(await must('volume ls'), / data +n6 .* {2}backup$/m)
  t.same((await backupsOf(fourth)).slice(1), history)
  t.equal(
    await must(`volume restore --node n6 --path log --output - data ${history[1]}`),
    'migrated\napple',
  )
  await must('service update -d --label-rm skep.backup.schedule --label-add skep.backup.keep=1 app')
  await sell(fourth, 'fig')
  t.equal((await backupsOf(fourth)).length, 1, 'the retention covers the backups of earlier boxes')
  t.equal((await backupsOf(neighbour)).at(-1), neighbourBackup)
  t.equal(await read(neighbour), 'migrated other other')
})

t.test('the command that a restore suggests for undoing it selects the box', async (t) => {
  await must('node update --availability drain --wait n6')
  const [, undo] = /run "agent (.*--undo.*)"/.exec(await must('volume restore --node n6 data'))
  t.match(await cli(undo), { code: 0 })
})

t.test(
  'a manual backup still counts after a restore of one path, and after its undo',
  async (t) => {
    await must('node update --availability active n6')
    await sell(fourth, 'kiwi')
    for (const flag of ['--path=log', '--undo']) {
      await must(`volume restore --node n6 ${flag} data`)
      // The node's report of the restore precedes that of its new task.
      await read(fourth)
      t.match(await must('volume ls'), / data +n6 .* {2}manual backup$/m, flag)
    }
  },
)

t.test('the last backup of a retired box is found by its name', async (t) => {
  await must('node update --availability drain --wait n6')
  await must('volume backup --node n6 data')
  await must('volume rm --node n6 data')
  await cluster.must(fourth, 'leave')
  await awaitState(fourth, 'down')
  await must('node rm n6')
  t.match(await must('volume restore --node n6 --path log --output - data'), /kiwi/)
  t.match(await cli('volume backups --node n7 data'), { code: 1, stderr: 'node n7 not found' })
})
