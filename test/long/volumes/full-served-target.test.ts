// Lets one worker back up more than fits into the directory that the manager serves, and loses the other.

import t from 'tap'
import { Cluster } from '../../e2e/support/cluster.ts'
import { startAgent } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
await lab.host(0).run(['mount', '-t', 'tmpfs', '-o', 'size=200m', 'none', '/srv'])
const agents = await Promise.all(lab.hosts.map((host) => startAgent(host)))
const cluster = new Cluster({ lab, agents, engines: [] })
const must = (line: string, ...rest: string[]) => cluster.must(0, ...line.split(' '), ...rest)
for (const agent of agents) await importImage(agent, shellImage())
await must('init')
for (const place of [1, 2]) await cluster.must(place, 'join', await must('token worker -q'))
await cluster
  .agent(0)
  .cliWith(
    'RESTIC_REPOSITORY=/srv\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1',
    'secret',
    'create',
    'backup',
    '-',
  )
await must(
  'service create --no-resolve-image --name app --mode global --constraint node.role==worker --mount src=data,dst=/data skep/shell:1',
)

t.test(
  'a worker that never stops writing leaves room for the node and for other workers',
  async (t) => {
    const fill = (node: string, mb: number) =>
      must(`exec app.${node} sh -c`, `head -c ${mb * 1e6} /dev/urandom >/data/rows`)
    await fill('n2', 1)
    await must('volume backup --node n2 data')
    await fill('n2', 300)
    for (let attempt = 0; attempt < 2; attempt++)
      t.match(await cluster.cli(0, 'volume', 'backup', '--node', 'n2', 'data'), {
        code: 1,
        stderr: 'the disk of /srv is nearly full',
      })
    const { stdout } = await lab.host(0).run(['df', '--output=avail', '-B1M', '/srv'])
    t.ok(Number(stdout.split('\n')[1]) >= 30, `${stdout.split('\n')[1]} MB are free`)
    await fill('n3', 5)
    t.match(await must('volume backup --node n3 data'), 'Created backup')
    t.match(await must('volume restore --verify --node n2 data'), 'is intact')
  },
)

t.test('the backups that a worker has deleted return when it is lost', async (t) => {
  const count = async () => (await must('volume backups -q --node n3 data')).split('\n').length
  await must('service update -d --label-add skep.backup.keep=1 app')
  await must('volume backup --node n3 data')
  t.equal(await count(), 1)
  await lab.host(2).powerOff()
  await cluster.awaitNodes((lines) => lines.some(({ status }) => status === 'Down'))
  t.equal(await count(), 2)
})
