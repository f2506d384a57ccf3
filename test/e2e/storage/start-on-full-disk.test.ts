// Tests that an agent starts on a disk without any free space, and recovers when there is space.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())

t.test('a manager starts on a full disk, reports it, and accepts changes later', async (t) => {
  const host = lab.host(0)
  const state = join(host.directory, 'state')
  const ballast = join(state, 'ballast')
  mkdirSync(state)
  await host.run(['mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', state])
  const agent = await startAgent(host)
  await agent.mustCli('swarm', 'init')
  await agent.stop()
  // Replacing this file would free a block, which another program could take in the meantime.
  await host.run(['rm', join(state, 'lock-holder')])
  const filled = await host.run(['sh', '-c', `head -c 100000000 /dev/zero > ${ballast}`])
  t.match(filled.stderr, 'No space left')

  await agent.start()
  await waitFor({ what: 'a report of the full disk', timeoutMs: 60_000 }, async () => {
    const { code, stdout } = await agent.cli('status')
    return (code === 1 && /disk/.test(stdout)) || undefined
  })
  await host.run(['rm', ballast])
  await waitFor({ what: 'an accepted change', timeoutMs: 60_000 }, async () => {
    const { code } = await agent.cli('swarm', 'update', '--task-history-limit', '3')
    return code === 0 || undefined
  })
  t.notMatch(agent.log(), 'agent.failed')
})

t.test('a worker with a full disk follows a new address and a new cluster key', async (t) => {
  const host = lab.host(2)
  const state = join(host.directory, 'state')
  mkdirSync(state)
  await host.run(['mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', state])
  const manager = await startAgent(lab.host(1))
  const flags = ['--listen-addr', '0.0.0.0:2377', '--advertise-addr', 'eth0']
  const worker = await startAgent(host, { flags })
  await manager.mustCli('swarm', 'init')
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  await worker.stop()
  await host.run(['sh', '-c', `cat /dev/zero > ${state}/ballast`])
  const address = host.readdress()

  await worker.start()
  await waitFor({ what: 'a ready worker at its new address', timeoutMs: 60_000 }, async () => {
    const format = '{{.Status.State}} {{.Status.Addr}}'
    const shown = await manager.mustCli('node', 'inspect', '--format', format, host.name)
    return shown === `ready ${address}`
  })
  await manager.mustCli('ca', '--rotate', '--detach')
  const logged = (event: string): Promise<unknown> =>
    waitFor({ what: event, timeoutMs: 60_000, describe: () => worker.log() }, () =>
      worker.log().includes(event),
    )
  await logged('node.change-postponed')
  await host.run(['rm', `${state}/ballast`])
  await logged('cluster.key-followed')
  t.notMatch(worker.log(), /agent\.(failed|fatal)/)
})
