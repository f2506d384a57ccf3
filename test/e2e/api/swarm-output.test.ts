// Runs the commands in fixtures/words.txt against a real Swarm and against Skep, with both CLIs,
// and checks that the text, columns, output streams and exit codes match. A command whose output
// differs on purpose ends with `# differs: WHY`, or with `# agent differs: WHY` if only the agent's
// CLI differs. The test also fails if a marked command no longer differs.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openOneNode } from '../support/one-node.ts'
import { type Client, type ReplayHost, replay } from '../support/replay.ts'
import { differences, readTranscript } from '../support/transcript.ts'

const steps = readTranscript(
  readFileSync(join(import.meta.dirname, '../fixtures/words.txt'), 'utf8'),
)

const node = await openOneNode(t)
const swarm = await startEngine(node.client)
await importTestImages(swarm)
await mustDocker({ host: swarm.url }, 'swarm', 'init')

function player({ host, socket }: { host: ReplayHost['machine']; socket: string }): ReplayHost {
  return { machine: host, socket, start: async () => {} }
}

// The docker CLI runs against the real Swarm and Skep concurrently. The agent's CLI runs
// afterwards.
const [wanted, toDocker] = await Promise.all([
  replay([player(swarm)], 'docker', steps),
  replay([player(node.agent)], 'docker', steps),
])
for (const client of ['docker', 'agent'] as const satisfies readonly Client[]) {
  t.test(`the ${client} CLI prints the same output as with a real Swarm`, async (t) => {
    const told = client === 'docker' ? toDocker : await replay([player(node.agent)], client, steps)
    for (const [index, { line, text }] of told.entries()) {
      const different = differences(wanted[index]?.text ?? '', text)
      const isOther = line.includes(' # differs') || line.includes(` # ${client} differs`)
      t.equal(different !== '', isOther, `${line}\n${different}`)
    }
  })
}
