// Tests that a container observes the variables of a Compose project as it would under Compose.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host)
await agent.mustCli('swarm', 'init')
const archive = join(host.directory, 'image.tar')
const names = ['localhost/app:1']
writeFileSync(archive, savedImage({ layers: [imageArchive(shellImage())], names, config: {} }))
await agent.mustCli('image', 'load', '--input', archive)

const project = join(host.directory, 'shop')
const files = {
  '.env': 'TAG=1\n',
  'app.env': 'export PASSWORD=secret # change this\r\nKEY="a\\nb $SLOT"\r\n',
  'compose.yaml': `services:
  app:
    image: localhost/app:\${VERSION:-\${TAG}}
    pull_policy: never
    stop_signal: SIGKILL
    env_file: app.env
    environment: {TOPIC: "gw/{{ .GatewayID }}/up", SLOT: "{{.Task.Slot}}"}
    volumes: ["./{{out}}:/{{out}}"]
    entrypoint: [sh, -c, 'echo "$$PASSWORD|$$KEY|$$TOPIC|$(echo end)" >"/{{out}}/seen"; sleep 999']
`,
}
mkdirSync(join(project, '{{out}}'), { recursive: true })
for (const [name, text] of Object.entries(files)) writeFileSync(join(project, name), text)

t.test("a container gets Compose's values, with literal braces", async (t) => {
  await agent.mustCli(
    'stack',
    'deploy',
    '--rules',
    'compose',
    '-c',
    join(project, 'compose.yaml'),
    'shop',
  )
  const path = join(project, '{{out}}', 'seen')
  const seen = (): string => (existsSync(path) ? readFileSync(path, 'utf8') : '')
  const describe = async (): Promise<string> => (await agent.cli('status')).stdout
  await waitFor({ what: 'the output of the container', timeoutMs: 60_000, describe }, async () =>
    seen().endsWith('end\n'),
  )
  t.equal(seen(), 'secret|a\nb {{.Task.Slot}}|gw/{{ .GatewayID }}/up|end\n')
})
