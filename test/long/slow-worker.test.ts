// Limits a worker's agent to a tenth of a CPU, as on a small board. The worker must start its tasks
// and keep sending heartbeats, so that it is never marked Down.

import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { startAgent } from '../support/agent.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { openSlowWorkerSetup, reportLateHeartbeats } from '../support/machines/slow-worker.ts'

/**
 * Limits a process and its children to a tenth of a CPU with cgroups v1 or v2. The lab removes the
 * cgroup.
 */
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
  const { leader, token, images, startReplicas } = await openSlowWorkerSetup(lab, agent)
  const worker = await startAgent(lab.host(1), {
    command: [agent],
    flags: ['--runtime', 'embedded'],
  })
  await worker.mustCli('join', token)
  await worker.mustCli('image', 'load', '-i', images)
  slowDown(lab, worker.pid ?? 0)

  await startReplicas(t, () => worker.log().slice(-4_000))
  reportLateHeartbeats(t, worker.log())
  t.notMatch(leader.log(), 'node.silent')
})
