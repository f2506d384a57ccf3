// Starts managers, and a real registry and an alert target on the lab's
// switch, for tests of services that follow an image tag.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ServiceJson } from '../../../agent/cli/api-json.ts'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { honey } from '../../support/images/guarded-registry.ts'
import type { Lab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { switchAddress } from '../../support/web/pebble.ts'
import { Cluster } from '../support/cluster.ts'

export const registryHost = `${switchAddress}:5000`
export const timeoutMs = 180_000
const programs = join(import.meta.dirname, '../../support/programs')

export async function openImageSite(lab: Lab, managerCount: number, runtime = 'built-in') {
  const config = join(lab.directory, 'registry.yml')
  const storage = { filesystem: { rootdirectory: join(lab.directory, 'registry') } }
  const settings = { version: 0.1, storage, http: { addr: registryHost } }
  writeFileSync(config, JSON.stringify(settings))
  const registry = lab.startOnSwitch('registry', ['docker-registry', 'serve', config])
  const receiver = join(programs, 'alert-target.program.ts')
  const target = lab.startOnSwitch('target', [process.execPath, receiver, switchAddress, '8099'])
  const options = { flags: ['--insecure-registry', registryHost], env: { NO_PROXY: switchAddress } }
  const hosts = lab.hosts.slice(0, managerCount)
  const agents = await Promise.all(
    hosts.map(async (host) => {
      if (runtime !== 'docker') return await startAgent(host, options)
      return await startAgent(host, { ...options, engine: await startEngine(host, options) })
    }),
  )
  const cluster = new Cluster({ lab, agents, engines: [] })
  await cluster.must(0, 'swarm', 'init', '--acme', 'off')
  const token = await cluster.must(0, 'token', 'manager', '-q')
  for (const agent of agents.slice(1)) await agent.mustCli('join', token)
  await waitFor({ what: 'the registry and the alert target', timeoutMs }, async () =>
    [registry, target].every((daemon) => daemon.log().includes('listening')),
  )
  const url = join(lab.directory, 'alert-url')
  writeFileSync(url, `http://${switchAddress}:8099/hook`)
  await cluster.must(0, 'secret', 'create', '--label', 'skep.alert=webhook', 'hook', url)
  let minutesAgo = 0
  return {
    cluster,
    registry,
    /** Restarts the registry, so that it accepts only the user bee with the password honey. */
    guardRegistry: async (): Promise<void> => {
      await registry.stop()
      const path = join(lab.directory, 'passwords')
      writeFileSync(path, `bee:${honey}\n`)
      writeFileSync(
        config,
        JSON.stringify({ ...settings, auth: { htpasswd: { realm: 'r', path } } }),
      )
      const guarded = lab.startOnSwitch('guarded', ['docker-registry', 'serve', config])
      await waitFor({ what: 'the registry', timeoutMs }, () => guarded.log().includes('listening'))
    },
    /** Pushes a version to a tag. With `seconds`, the version fails after that time. */
    publish: async (tag: string, version: string, seconds?: number): Promise<void> => {
      const program = [process.execPath, join(programs, 'publish-image.program.ts')]
      const args = [registryHost, tag, version, ...(seconds === undefined ? [] : [`${seconds}`])]
      const { code, stderr } = await lab.host(0).run([...program, ...args], timeoutMs)
      if (code !== 0) throw new Error(stderr)
    },
    /** Returns a new daily schedule whose time has just passed, and which is therefore due once. */
    dueSchedule: (): string => {
      const date = new Date(Date.now() - ++minutesAgo * 600_000)
      return `${date.getUTCMinutes()} ${date.getUTCHours()} * * *`
    },
    /** Waits until a service is as `isSo` describes it. */
    awaitService: (name: string, isSo: (service: ServiceJson) => boolean, index = 0) =>
      waitFor({ what: `service ${name} with ${isSo}`, timeoutMs }, async () => {
        const service = (await cluster
          .agent(index)
          .json({ path: `/services/${name}` })) as ServiceJson
        return isSo(service) ? service : undefined
      }),
    /** Returns the requests that the alert target has received. */
    alerts: (): readonly string[] => target.log().match(/^\{.*\}$/gm) ?? [],
  }
}

export function imageOf(service: ServiceJson): string {
  return service.Spec?.TaskTemplate?.ContainerSpec?.Image ?? ''
}
