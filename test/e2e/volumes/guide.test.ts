// Follows docs/volume-copies.md on two nodes, and checks that the volume's data follows the task.

import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { importImage, standInImage } from '../../support/images/images.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { parseSteps, runCommand, type Terminal } from '../support/manual-page.ts'

const page = readFileSync(join(import.meta.dirname, '../../../docs/volume-copies.md'), 'utf8')

t.test('the commands of the guide print what the guide shows', async (t) => {
  const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
  for (const agent of cluster.agents) await importImage(agent, standInImage('example/db', '1'))
  const bin = join(cluster.lab.directory, 'bin')
  mkdirSync(bin, { recursive: true })
  symlinkSync(agentCommand()[0] ?? '', join(bin, 'agent'))
  const { host, url } = cluster.agent(0)
  const env = [`HOME=${bin}`, `PATH=${bin}:/usr/bin:/bin`, `AGENT_HOST=${url}`]
  const terminal: Terminal = {
    shell: (line) =>
      host.run(['env', '-i', ...env, 'bash', '--norc', '-c', `exec 2>&1\n${line}`], 120_000),
  }
  // The guide assumes that the volume starts on n1.
  await cluster.must(0, 'volume', 'create', 'shop_data')
  const inTask = (command: string) => cluster.must(0, 'exec', 'shop_db.1', 'sh', '-c', command)
  let isWritten = false
  for (const step of parseSteps(page)) {
    if (step.type === 'file') {
      // The nodes already have the image, so neither the client nor the nodes contact a registry.
      const offline = step.content.replace(/^( +)image: .*$/m, '$&\n$1pull_policy: never')
      writeFileSync(join(bin, step.name), offline)
      continue
    }
    const text = step.text.replace('stack deploy', 'stack deploy --resolve-image never')
    t.comment(await runCommand(terminal, { ...step, text }, /^agent (volume ls|status)/))
    if (!isWritten) await inTask('echo kept > /data/file')
    isWritten = true
  }
  t.equal(await inTask('cat /data/file'), 'kept')
  t.match(await cluster.cli(0, 'volume', 'mv', 'nothing', 'n2'), { code: 1, stderr: /nothing/ })
})
