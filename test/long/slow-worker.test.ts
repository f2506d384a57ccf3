// A slow worker: its agent has a tenth of one processor, as on a small board. It starts what it is told, and its
// heartbeats go on meanwhile: nobody takes it for dead.

import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { startAgent } from '../support/agent.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { lateHeartbeats, openSlowScene } from '../support/machines/slow-worker.ts'

t.setTimeout(600_000)
/** Heartbeats leave each second; `heartbeat.late` says how much later than that one did. */
const lateMsMax = 1_000

/** Gives a process and its children a tenth of a processor, by cgroups v1 or v2. The lab removes its cgroups. */
function slowDown(lab: Lab, pid: number): void {
  const isUnified = existsSync('/sys/fs/cgroup/cgroup.controllers')
  const path = join('/sys/fs/cgroup', ...(isUnified ? [] : ['cpu']), lab.label)
  mkdirSync(path)
  if (isUnified) writeFileSync(join(path, 'cpu.max'), '1000 10000')
  else {
    writeFileSync(join(path, 'cpu.cfs_period_us'), '10000')
    writeFileSync(join(path, 'cpu.cfs_quota_us'), '1000')
  }
  writeFileSync(join(path, 'cgroup.procs'), String(pid))
}

t.test('a slow worker starts its first network and 20 containers', async (t) => {
  const agent = await freshAgent()
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const { leader, token, images, startReplicas } = await openSlowScene(lab, agent)
  const worker = await startAgent(lab.host(1), {
    command: [agent],
    flags: ['--runtime', 'embedded'],
  })
  await worker.mustCli('join', token)
  await worker.mustCli('image', 'load', '-i', images)
  slowDown(lab, worker.pid ?? 0)

  await startReplicas(t, () => worker.log().slice(-4_000))
  const late = lateHeartbeats(t, worker.log())
  t.same(
    late.filter((ms) => ms > lateMsMax),
    [],
  )
  t.notMatch(leader.log(), 'node.silent')
})
