// Runs a slow worker on a virtual machine with udev, unloaded kernel modules and one emulated CPU.
// The worker must start its first network and 20 containers without being marked Down.

import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineParts, machineSkipReason } from '../../scripts/lab/machines.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'
import { openSlowWorkerSetup, reportLateHeartbeats } from '../support/machines/slow-worker.ts'

const isAsked = /\b(all|debian)\b/.test(process.env['MACHINES'] ?? '')
const skip = machineSkipReason() ?? (isAsked ? false : 'part of "make machines"')

t.test(
  'a slow machine is not marked Down while it starts its first containers',
  { skip },
  async (t) => {
    const [agent, parts] = [await freshAgent(), await machineParts('debian')]
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const { leader, token, images, startReplicas } = await openSlowWorkerSetup(lab, agent)
    const machine = await startMachine(lab, { number: 1, parts })
    await machine.copy(agent, '/usr/local/bin/agent')
    await machine.copy(images, 'images.tar')
    await machine.must(`agent join ${token}`)
    const spent = 'grep usage_usec /sys/fs/cgroup/system.slice/skep.service/cpu.stat'
    t.comment(`CPU time of start and join: ${await machine.must(spent)}`)
    await machine.must('agent image load -i images.tar')
    const modules = "cut -d ' ' -f 1 /proc/modules"
    const before = await machine.must(modules)
    const log = (): Promise<string> => machine.must('journalctl -u skep -o cat')

    await startReplicas(t, log)
    reportLateHeartbeats(t, await log())
    t.notMatch(leader.log(), 'node.silent')
    t.equal(
      await machine.must(modules),
      before,
      'the main loop did not wait for a kernel module to load',
    )
    const nice = await machine.must('ps -o ni= -C httpd,launcher | sort -u')
    t.equal(nice, '0', "containers do not inherit the agent's priority")

    // The profiler's signals arrive while the kernel verifies a container's device filter.
    const report = machine.run('agent doctor --save report.tar.gz')
    await machine.must(
      `for i in 1 2 3 4; do agent container run --rm nigelpoulton/ddd-web:1.0 true || exit; done`,
    )
    t.match((await report).stderr, 'Saved report.tar.gz')
  },
)
