// Deploys a project from its own directory, without flags: the files and the name are found, a built
// image is pushed by hand, and the stack keeps its rules.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareNode } from '../support/one-node.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const { agent, host } = await openBareNode(lab, lab.host(0))
await agent.mustCli('swarm', 'init')

const directory = join(host.directory, 'My Shop')
mkdirSync(join(directory, 'src'), { recursive: true })
writeFileSync(
  join(directory, 'compose.yaml'),
  'services:\n  web: {build: src, restart: always, volumes: ["data:/data"]}\nvolumes:\n  data: {external: true}\n',
)
writeFileSync(join(directory, 'compose.override.yaml'), 'services: {web: {environment: [WORD]}}\n')
writeFileSync(join(directory, '.env'), 'WORD=default\n')
writeFileSync(join(directory, 'live.env'), 'WORD=live\n')

/** Deploys from a subdirectory of the project. */
function deploy() {
  const words = ['--host', agent.url, 'stack', 'deploy', '--env-file', '../live.env']
  return host.run(['env', '-C', join(directory, 'src'), ...agentCommand(), ...words], 120_000)
}

function awaitOutput(want: string, ...command: readonly string[]): Promise<unknown> {
  return waitFor({ what: want, timeoutMs: 60_000 }, async () => {
    const { stdout } = await agent.cli('exec', 'myshop_web.1', ...command)
    return stdout.trim() === want
  })
}

/** Stands in for `docker build`, and `agent image push`. */
async function push(version: string): Promise<void> {
  const files = [{ path: 'version', mode: 0o644, content: version }]
  await importImage(agent, { ...shellImage('localhost/myshop-web', 'latest'), files })
}

t.test('a project deploys once its image and its external volume exist', async (t) => {
  await push('1')
  const refused = await deploy()
  t.match(refused.stderr, "Stack myshop follows Compose's rules")
  t.match(refused, { code: 1, stderr: 'create it with "agent volume create data"' })
  await agent.mustCli('volume', 'create', 'data')
  t.match(await deploy(), { code: 0, stdout: 'Creating service myshop_web' })
  await awaitOutput('live 1', 'sh', '-c', 'echo $WORD $(cat /version)')
  t.match(await agent.mustCli('stack', 'ls'), /myshop +1 +compose/)
  t.match(await deploy(), { stdout: 'Unchanged services', stderr: /^(?!.*rules)/s })
})

t.test('a new image under the same name replaces the task', async (t) => {
  await push('2')
  t.equal((await deploy()).code, 0)
  await awaitOutput('2', 'cat', '/version')
})
