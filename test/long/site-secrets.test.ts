// Changes the secret of one site on a box with Docker, whose update window is closed.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Cluster } from '../e2e/support/cluster.ts'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const agents = await Promise.all(
  lab.hosts.map((host, place) => startAgent(host, place === 1 ? { engine } : {})),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const must = (line: string, ...rest: string[]) => cluster.must(0, ...line.split(' '), ...rest)
const write = (name: string, text: string): void => writeFileSync(join(lab.directory, name), text)
const deploy = (...flags: string[]) =>
  must('stack deploy --wait -c', join(lab.directory, 'compose.yaml'), ...flags, 'shop')
const secretOn = (node: string) =>
  must(`exec shop_pos.${node} sh -c`, 'cd /run/secrets; echo $(cat key; echo; stat -c "%u %a" key)')
const taskOn = (node: string) =>
  must(`service ps -q -f desired-state=running -f node=${node} shop_pos`)

await must('init --trusted-nodes node.role==manager')
await importImage(cluster.agent(0), shellImage())
for (const [at, site] of ['berlin', 'paris'].entries()) {
  const token = await must(`token create -q ${site} --label kind=shop --label site=${site}`)
  await cluster.must(at + 1, 'join', token)
  write(site, `${site}-1`)
}
write('common', 'unused')
write(
  'compose.yaml',
  `x-skep-each-node: [node.labels.kind==shop]
services:
  pos:
    image: skep/shell:1
    restart: always
    deploy: { update_config: { monitor: 1s } }
    secrets: [{ source: key, uid: "1000", mode: 0400 }]
    labels:
      skep.node-secret: key=site
secrets:
  key: { file: ./common }
  key.berlin: { file: ./berlin }
  key.paris: { file: ./paris }
`,
)

t.test(
  "a site's value has the owner and mode of the ordinary secret on both runtimes",
  async (t) => {
    await deploy()
    t.same([await secretOn('n2'), await secretOn('n3')], ['berlin-1 1000 400', 'paris-1 1000 400'])
  },
)

t.test("a changed value waits for its box's window, unless the deployment has --now", async (t) => {
  const closedHour = (new Date().getUTCHours() + 12) % 24
  await must('node update --label-add', `skep.window=* ${closedHour} * * *`, 'n2')
  const berlinTask = await taskOn('n2')
  write('berlin', 'berlin-2')
  write('paris', 'paris-2')
  await deploy()
  t.match(await secretOn('n3'), /^paris-2/, 'the command has waited for the box')
  t.same([await secretOn('n2'), await taskOn('n2')], ['berlin-1 1000 400', berlinTask])
  const parisTask = await taskOn('n3')
  await deploy('--now')
  t.match(await secretOn('n2'), /^berlin-2/)
  t.equal(await taskOn('n3'), parisTask)
})

/** Edits the Compose file, and deploys it. */
function deployEdit(from: string, to: string, flag: string) {
  const path = join(lab.directory, 'compose.yaml')
  writeFileSync(path, readFileSync(path, 'utf8').replace(from, to))
  return cluster.cli(0, 'stack', 'deploy', flag, '-c', path, 'shop')
}

t.test("the command that a deployment names removes a retired site's secret", async (t) => {
  await must('node update --availability drain --wait n3')
  const { stderr } = await deployEdit('  key.paris: { file: ./paris }\n', '', '--wait')
  const [, command = ''] = /"agent (secret rm [^"]+)"/.exec(stderr.replace(/\s+/g, ' ')) ?? []
  t.notMatch(command, 'berlin')
  await must(command)
  t.notMatch(await must('secret ls'), 'paris')
})

t.test('a rollback says how to read the logs of the new service that it removes', async (t) => {
  await must('node update --label-rm skep.window n2')
  const service = 'services:\n  new: { image: "skep/shell:1", restart: always, command: "false" }\n'
  const { code, stderr } = await deployEdit('services:\n', service, '--rollback-on-failure')
  t.equal(code, 1)
  t.match(stderr, 'removes the new service shop_new with its logs')
})
