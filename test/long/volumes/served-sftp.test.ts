// Backs up a box and the cluster state to a real SFTP server, which only the manager can log in to. The manager
// uses autolock, and the box uses Docker.

import { readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Cluster } from '../../e2e/support/cluster.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const withoutLogin = { PATH: process.env['PATH'] ?? '' }
prepareSsh(t)
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
await lab.host(0).run(['mkdir', '-p', '/run/sshd'])
const agents = [
  await startAgent(lab.host(0), { env: { PATH: process.env['PATH'] ?? '' } }),
  await startAgent(lab.host(1), { env: withoutLogin, engine: await startEngine(lab.host(1)) }),
]
const cluster = new Cluster({ lab, agents, engines: [] })
const manager = cluster.agent(0)
const must = (line: string, ...rest: string[]) => manager.mustCli(...line.split(' '), ...rest)
const root = join(lab.directory, 'sftp')

await must('init --autolock --trusted-nodes node.role==manager')
await importImage(manager, shellImage())
await cluster.must(1, 'join', await must('token create -q berlin --label site=berlin'))
const targetPath = join(lab.directory, 'backup.env')
writeFileSync(targetPath, `RESTIC_REPOSITORY=sftp:far:${root}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1\n`)
await must('secret create backup', targetPath)
await must(
  'service create --name app --mode global --constraint node.labels.site==berlin --mount src=data,dst=/data skep/shell:1',
)

t.test('the box and the cluster state share the target', async (t) => {
  await must('exec app.n2 sh -c', 'echo first >/data/rows')
  await must('volume backup --node n2 data')
  t.match(await must('volume restore --verify --node n2 data'), 'is intact')
  await must('backup --schedule', '30 3 1 1 *')
  t.equal((await must('backup ls')).split('\n').length, 2, 'a header and one backup')
  t.equal(readdirSync(root).length, 2)
})

t.test('scheduled backups go on after the manager is unlocked', async (t) => {
  const key = await must('swarm unlock-key -q')
  await must('service update -d --label-add', 'skep.backup.schedule=* * * * *', 'app')
  await manager.restart('kill')
  t.match(await manager.cliWith(key, 'swarm', 'unlock'), { code: 0 })
  await waitFor({ what: 'the return of the box', timeoutMs }, () =>
    must('exec app.n2 sh -c', 'echo second >/data/rows'),
  )
  const newest = async () =>
    (await must('volume backups -q --node n2 data')).split('\n').sort().join()
  const before = await newest()
  await waitFor(
    { what: 'a scheduled backup', timeoutMs: 2 * timeoutMs, everyMs: 3000 },
    async () => (await newest()) !== before,
  )
  t.match(await must('volume restore --verify --node n2 data'), 'is intact')
})
