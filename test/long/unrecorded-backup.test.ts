// Backs up a volume after the cluster has lost quorum, when the audit trail cannot record the job.

import { mkdirSync } from 'node:fs'
import t from 'tap'
import { openBareCluster } from '../e2e/support/bare-cluster.ts'
import { waitFor } from '../support/wait.ts'

const timeoutMs = 120_000
const cluster = await openBareCluster(t, { managers: 2, workers: 0 })

t.test('a backup without a leader succeeds, and warns that it was not recorded', async (t) => {
  const agent = cluster.agent(0)
  const path = `${cluster.lab.directory}/target`
  mkdirSync(path)
  const text = `RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1\n`
  await agent.cliWith(text, 'secret', 'create', 'backup', '-')
  await agent.mustCli('audit', '--start')
  await agent.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'web'],
    ...['--constraint', 'node.hostname==n1', '--mount', 'source=data,target=/data'],
    'nigelpoulton/ddd-web:1.0',
  )
  await cluster.awaitRunning('web', 1, { timeoutMs })
  t.notMatch((await agent.cli('volume', 'backup', 'data')).stderr, 'audit trail')
  await cluster.agent(1).kill()
  await waitFor({ what: 'the loss of quorum', timeoutMs }, async () =>
    (await agent.cli('status')).stdout.includes('no leader'),
  )
  t.match(await agent.cli('volume', 'backup', 'data'), {
    code: 0,
    stderr: /WARNING: .* not in the audit trail: the cluster has no leader/,
  })
})
