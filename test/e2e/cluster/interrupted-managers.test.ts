// Kills an agent while it is becoming a manager through a join, a promotion or a restore. After a
// restart, the agent must either be a manager or become one when the command is repeated.

import { watch, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const flags = ['--runtime', 'embedded']
const first = await startAgent(lab.host(0), { flags })
const second = await startAgent(lab.host(1), { flags })
await first.mustCli('init')

/** Kills the second agent as soon as it writes `file`, and then restarts it. */
async function killAt(file: string, ask: () => Promise<unknown>): Promise<void> {
  const { promise: killed, resolve } = Promise.withResolvers<void>()
  const { pid, stateDirectory } = second
  const watcher = watch(stateDirectory, (_event, name) => {
    if (name !== file || pid === undefined) return
    process.kill(pid, 'SIGKILL')
    watcher.close()
    resolve(second.kill())
  })
  await Promise.all([ask(), killed])
  await second.start()
}

function info(field: string): Promise<string> {
  return second.mustCli('info', '--format', `{{.Swarm.${field}}}`)
}

/** Waits until the second agent is a voting manager, and then makes it leave the cluster. */
async function awaitVoteAndLeave(): Promise<void> {
  const describe = (): string => second.log().slice(-1_500)
  const format = ['--format', '{{.Self}} {{.Status}} {{.ManagerStatus}}']
  try {
    await waitFor({ what: 'voting manager', timeoutMs: 30_000, everyMs: 500, describe }, async () =>
      /true Ready (Reachable|Leader)/.test(await second.mustCli('node', 'ls', ...format)),
    )
  } finally {
    await second.mustCli('leave', '--force')
  }
}

for (const file of ['members.state', 'starts']) {
  t.test(
    `a join that is killed while writing ${file} has completed or can be repeated`,
    async () => {
      const words = ['join', await first.mustCli('token', 'manager', '-q')]
      await killAt(file, () => second.cli(...words))
      if ((await info('LocalNodeState')) === 'inactive') await second.mustCli(...words)
      await awaitVoteAndLeave()
    },
  )
}

t.test('an interrupted promotion continues after a restart', async () => {
  await second.mustCli('join', await first.mustCli('token', 'worker', '-q'))
  const id = await info('NodeID')
  await killAt('raft', () => first.mustCli('node', 'promote', id))
  await awaitVoteAndLeave()
})

t.test('an interrupted restore has completed or can be repeated', async () => {
  const [backup, key] = [join(lab.directory, 'backup'), join(lab.directory, 'key')]
  writeFileSync(key, /SWMKEY-1-\S+/.exec(await first.mustCli('backup', backup))?.[0] ?? '')
  await first.kill()
  const words = ['restore', '--key-file', key, backup]
  for (const file of ['raft', 'node.state.new', 'node.state']) {
    await killAt(file, () => second.cli(...words))
    if ((await info('LocalNodeState')) === 'inactive') await second.mustCli(...words)
    await awaitVoteAndLeave()
  }
})
