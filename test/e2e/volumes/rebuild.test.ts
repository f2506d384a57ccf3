// Follows docs/rebuild.md: backs up a site of two machines to S3, destroys both machines, and rebuilds
// the site on two other machines. The page is the test's input (see support/manual-page.ts).

import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { freshAgent } from '../../../scripts/build/fresh-agent.ts'
import { Stage } from '../../../scripts/demo/stage.ts'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { parseSteps, runCommand } from '../support/manual-page.ts'

const page = readFileSync(join(import.meta.dirname, '../../../docs/rebuild.md'), 'utf8')
const [preparation = '', rebuilding = ''] = page.split(/^## Rebuild the site$/m)
const repeatable = /^(curl |agent (status|\w+ (ls|ps))\b)/
/** Serves /data and the secrets. A task that starts without data writes a file that differs each time. */
const script = `#!/bin/sh
[ -e /data/id ] || cat /proc/sys/kernel/random/uuid > /data/id
trap 'exit 0' TERM
httpd -f -p 80 -h / & wait
`
const ledger = `#!/bin/sh
if [ "$1" = dump ]; then cat /data/id; else cat > /data/id; fi
`

const agentPath = await freshAgent()
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
const stage = new Stage(lab, agentPath)
const fileOn = (machine: number, name: string) => join(stage.host(machine).directory, 'home', name)
const run = (machine: number, text: string, ...shown: string[]) =>
  runCommand(stage, { type: 'command', machine, text, shown }, repeatable)

/** Reads the data and the secret through the proxy, trusting only the original internal CA. */
async function readSite(machine: number): Promise<readonly string[]> {
  const curl =
    'curl -fsS --noproxy "*" --cacert root.crt --connect-to ::127.0.0.1: -w "\\n%{certs}"'
  const urls = [
    'notes.lan/data/id',
    'photos.lan/data/id',
    'ledger.lan/data/id',
    'notes.lan/run/secrets/recipe',
  ]
  return await Promise.all(urls.map((url) => run(machine, `${curl} https://${url}`)))
}

async function follow(
  t: Test,
  section: string,
  after = async (_text: string) => {},
): Promise<void> {
  let token = ''
  for (const step of parseSteps(section).filter((step) => step.type === 'command')) {
    const output = await run(step.machine, step.text.replace('TOKEN', token), ...step.shown)
    t.pass(`n${step.machine}$ ${step.text}`)
    token = /SWMTKN-\S+/.exec(output)?.[0] ?? token
    await after(step.text)
  }
}

/** Deploys the site that the page describes, and writes the target's file. */
async function deploySite(): Promise<void> {
  for (const [index, host] of lab.hosts.entries()) {
    for (const path of ['/var/lib', '/srv']) {
      mkdirSync(join(host.directory, path), { recursive: true })
      await run(index + 1, `mount --bind ${join(host.directory, path)} ${path}`)
    }
  }
  const program = join(import.meta.dirname, '../../support/programs/s3-server.program.ts')
  const server = lab.startOnSwitch('s3', [process.execPath, program, '10.99.0.1'])
  const origin = await waitFor({ what: 'S3 server' }, () => /http:\S+/.exec(server.log())?.[0])
  const target = `RESTIC_REPOSITORY=s3:${origin}/bucket/site\nRESTIC_PASSWORD=pw\n${s3Credentials}`
  writeFileSync(fileOn(1, 'target.env'), target)
  const files = [
    { path: 'site', mode: 0o755, content: script },
    { path: 'bin/ledger', mode: 0o755, content: ledger },
  ]
  const layers = [imageArchive({ name: 'site', tag: '', command: [], files })]
  const image = savedImage({ layers, names: ['localhost/site:1'], config: { Cmd: ['/site'] } })
  writeFileSync(fileOn(1, 'site.tar'), image)

  await run(
    1,
    'agent init && agent image load -i site.tar && echo honey | agent secret create recipe -',
  )
  await run(2, `mkdir /srv/photos && agent join ${await run(1, 'agent token worker -q')}`)
  const create = (name: string, role: string, flags: string) =>
    run(
      1,
      `agent service create -q --name ${name} --constraint node.role==${role} --label skep.host=${name}.lan:80 ${flags} localhost/site:1`,
    )
  await create('notes', 'manager', '--secret recipe --mount src=notes-data,dst=/data')
  await create(
    'photos',
    'worker',
    '--label skep.volume.pin=true --mount type=bind,src=/srv/photos,dst=/data',
  )
  await create('ledger', 'worker', '--mount src=ledger-data,dst=/data')
  await run(
    1,
    'agent service update -q --constraint-rm node.role==worker --label-add skep.volume.copies=2 photos',
  )
  await run(1, 'agent volume ls', '.../srv/photos n1 Copy ... old...')
  await run(1, 'agent host ca > root.crt')
}

/** Adds the labels for which the page refers to docs/volume-backups.md. */
async function scheduleBackups(): Promise<void> {
  const update = "agent service update -q --label-add 'skep.backup.schedule=0 3 * * *'"
  await run(1, `${update} notes`)
  await run(1, `${update} photos`)
  await run(1, `${update} --label-add 'skep.backup.command=ledger dump' ledger`)
}

t.test('a destroyed site is rebuilt from its backup target and its keys', async (t) => {
  await deploySite()
  const before = await readSite(1)
  await follow(t, preparation, async (text) => {
    if (text.startsWith('agent secret create')) await scheduleBackups()
  })

  for (const name of ['target.env', 'backup.key', 'images.tar', 'root.crt']) {
    copyFileSync(fileOn(1, name), fileOn(3, name))
  }
  await Promise.all([1, 2].map((machine) => stage.host(machine).powerOff()))
  await follow(t, rebuilding, async (text) => {
    if (!text.startsWith('agent node ls')) return
    await run(3, 'agent service ps --no-trunc notes', '...notes-data...')
    const replicas = await run(3, 'agent service ls --format {{.Replicas}}')
    t.equal(replicas, '0/1\n0/1\n0/1\n', 'no task starts without its data')
  })
  t.same(
    await readSite(3),
    before,
    'the data, the secret and the certificates are the original ones',
  )
})
