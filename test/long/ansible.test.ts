// Runs a playbook of Ansible's collection community.docker twice on each runtime. The modules compare
// what they read with what they have written, so the second run shows whether settings read back.

import { join } from 'node:path'
import t from 'tap'
import { ansibleNeeds, installMissing } from '../../scripts/lab/packages.ts'
import { run } from '../../scripts/process.ts'
import { openBareNode, openOneNode, web1 } from '../e2e/support/one-node.ts'

await installMissing((line) => t.comment(line), ansibleNeeds)
const docker = await openOneNode(t)
const bare = await openBareNode(docker.lab, docker.client)
await bare.must('swarm', 'init')
const directory = join(import.meta.dirname, 'ansible')

for (const [runtime, { agent, host }] of Object.entries({
  Docker: docker,
  'the built-in runtime': bare,
})) {
  t.test(`a second run of a playbook changes nothing, with ${runtime}`, async (t) => {
    const variables = JSON.stringify({ image: web1, node: host.name })
    const args = ['--inventory', 'localhost,', '--diff', '--extra-vars', variables, 'playbook.yml']
    const home = { ANSIBLE_HOME: host.directory, ANSIBLE_REMOTE_TMP: host.directory }
    const env = { ...process.env, ...home, DOCKER_HOST: agent.url, LC_ALL: 'C.UTF-8' }
    for (const changed of [/changed=[1-9]/, /changed=0 /]) {
      const { code, stdout, stderr } = await run('ansible-playbook', args, {
        timeoutMs: 600_000,
        cwd: directory,
        env,
      })
      t.equal(code, 0, 'the playbook succeeds', { stdout, stderr })
      t.match(stdout, changed)
    }
  })
}
