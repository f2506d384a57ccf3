// Runs the shop's git server and image registry on the lab's switch.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Daemon } from '../../support/daemon.ts'
import { waitFor } from '../../support/wait.ts'
import type { Site } from '../site.ts'
import { gitPort, type Page, registryHost } from './project.ts'

const programs = join(import.meta.dirname, '../../support/programs')
const timeoutMs = 120_000

export class Servers {
  readonly #site: Site
  #daemons: readonly Daemon[] = []
  #startCount = 0

  constructor(site: Site) {
    this.#site = site
  }

  async start(): Promise<void> {
    const { lab } = this.#site
    const config = join(lab.directory, 'registry.yml')
    const storage = { filesystem: { rootdirectory: join(lab.directory, 'registry') } }
    writeFileSync(config, JSON.stringify({ version: 0.1, storage, http: { addr: registryHost } }))
    const git = [process.execPath, join(programs, 'git-server.program.ts'), lab.directory, gitPort]
    this.#startCount += 1
    this.#daemons = [
      lab.startOnSwitch(`git-${this.#startCount}`, git),
      lab.startOnSwitch(`registry-${this.#startCount}`, ['docker-registry', 'serve', config]),
    ]
    await waitFor({ what: 'the git server and the registry', timeoutMs }, async () =>
      this.#daemons.every((daemon) => daemon.log().includes('listening')),
    )
  }

  async stop(): Promise<void> {
    this.#site.say('  the git server and the registry go down')
    await Promise.all(this.#daemons.map((daemon) => daemon.kill()))
  }

  /** Moves the service's tag to an image whose page shows the version. */
  async publish(tag: Page, version: number): Promise<void> {
    this.#site.say(`  the tag ${tag} moves to version ${version}`)
    const program = [process.execPath, join(programs, 'publish-image.program.ts')]
    const command = [...program, registryHost, tag, `${version}`]
    const { code, stderr } = await this.#site.lab.runOnSwitch(command, timeoutMs)
    if (code !== 0) throw new Error(stderr)
  }
}
