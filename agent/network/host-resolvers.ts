// Follows the host's resolv.conf, by reading it again every two seconds while containers need it.

import { parseResolvConf, type ResolvConf } from '../../net/dns/resolv-conf.ts'
import { readTextOrEmpty } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { readTextAtStartup } from '../base/startup-files.ts'
import { loadResolversAtStartup } from '../containers/known-resolvers.ts'

const lookMs = 2_000

export interface HostResolversOptions {
  /** The path of the file (default: /etc/resolv.conf). */
  readonly path?: string
  readonly clock: Pick<Clock, 'after'>
  readonly onChange: () => void
}

export class HostResolvers {
  /** The parsed file, or an empty configuration while the file is unreadable. */
  current: ResolvConf
  readonly #options: HostResolversOptions
  readonly #path: string
  #text: string
  #isNeeded = false
  #isLooking = false

  constructor(options: HostResolversOptions) {
    loadResolversAtStartup()
    this.#options = options
    this.#path = options.path ?? '/etc/resolv.conf'
    this.#text = readTextAtStartup(this.#path)
    this.current = parseResolvConf(this.#text)
  }

  setNeeded(isNeeded: boolean): void {
    this.#isNeeded = isNeeded
    if (isNeeded && !this.#isLooking) void this.#look()
  }

  async #look(): Promise<void> {
    this.#isLooking = this.#isNeeded
    if (!this.#isLooking) return
    const text = await readTextOrEmpty(this.#path)
    this.#options.clock.after(lookMs, () => void this.#look())
    if (text === this.#text) return
    this.#text = text
    this.current = parseResolvConf(text)
    this.#options.onChange()
  }
}
