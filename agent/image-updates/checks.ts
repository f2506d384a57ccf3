// Runs the leader's checks for new images, one service at a time. core/control/images/image-updates.ts
// decides which service is due, and the result of a check becomes a command.

import { type Bugs, incidentMs, isBug } from '../../core/base/bugs.ts'
import { defined } from '../../core/base/defined.ts'
import { hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId, ServiceId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import type { Log } from '../../core/base/log-record.ts'
import { sanitizeText } from '../../core/base/text.ts'
import { minuteMs } from '../../core/base/time.ts'
import {
  findDueService,
  type PastCheck,
  policyKey,
  reasonToSkip,
} from '../../core/control/images/image-updates.ts'
import { imagePolicyOf } from '../../core/object/image-policy.ts'
import type { Service } from '../../core/object/service.ts'
import type { Clock } from '../base/clock.ts'
import type { RegistrySettings } from '../base/registry-settings.ts'
import { zoneOffset } from '../base/time-zones.ts'
import type { ManifestStore } from '../containers/images/manifest-store.ts'
import type { Manager } from '../manager/manager.ts'
import { registryOptions } from '../outbound/docker-settings.ts'
import { ImageFinder } from './image-finder.ts'

interface ImageChecksOptions {
  readonly registries: RegistrySettings
  readonly manifests: ManifestStore
  readonly clock: Clock
  readonly log: Log
  readonly bugs: Bugs
  readonly nodeId: NodeId
  readonly manager: () => Manager | undefined
  readonly signal: AbortSignal
}

export class ImageChecks {
  readonly #options: ImageChecksOptions
  readonly #checks = new Map<ServiceId, PastCheck>()
  /** Ends the current pause. It is undefined while the loop is not running. */
  #pause: AbortController | undefined

  constructor(options: ImageChecksOptions) {
    this.#options = options
  }

  /** Looks for due services now, and keeps doing so for as long as any service follows its image. */
  async wake(): Promise<void> {
    if (this.#pause !== undefined) return this.#pause.abort()
    const { registries, manifests, manager, clock, log, signal } = this.#options
    const settings = registryOptions(registries, { env: process.env, log })
    const finder = new ImageFinder({ ...settings, manifests }, clock)
    const stop = (): void => this.#pause?.abort()
    signal.addEventListener('abort', stop)
    try {
      for (let open = manager(); open && !signal.aborted && hasFollower(open); open = manager()) {
        const pause = new AbortController()
        this.#pause = pause
        if (open.machine.isReady && (await this.#checkNext(open, finder))) continue
        const waitMs = minuteMs - (open.leaderClient.leaderTime().nowMs % minuteMs)
        await clock.sleep(waitMs, pause.signal).catch(() => undefined)
      }
    } finally {
      this.#pause = undefined
      signal.removeEventListener('abort', stop)
      finder.close()
    }
  }

  /** Checks one service. Returns false if no service is due or the result could not be stored. */
  async #checkNext(manager: Manager, finder: ImageFinder): Promise<boolean> {
    const [checks, { bugs }] = [this.#checks, this.#options]
    const { view } = manager.leaderClient.stale()
    const { nowMs } = manager.leaderClient.leaderTime()
    for (const id of checks.keys()) if (view.get('service', id) === undefined) checks.delete(id)
    const service = findDueService(view, { nowMs, zoneOffset, checks, bugs })
    if (service === undefined) return false
    const { id, specVersion } = service
    const fault = reasonToSkip(view, service)
    const work =
      fault === undefined
        ? this.#check(manager, service, finder)
        : manager.leaderClient.submit({
            type: 'service.checked',
            id,
            specVersion,
            fault,
            isSkipped: true,
          })
    const isDone = await work.then(
      () => true,
      (error: unknown) => {
        const fields = { service: service.spec.name, reason: reasonOf(error) }
        const subject = `the automatic image update of service ${service.spec.name}`
        if (isBug(error)) bugs.report(subject, error, incidentMs)
        else this.#options.log('info', 'image-update.postponed', fields)
        return false
      },
    )
    // A skipped or postponed service stays due, but the other services come first.
    checks.set(id, { key: isDone && fault === undefined ? policyKey(service) : '', atMs: nowMs })
    return isDone
  }

  async #check({ leaderClient }: Manager, service: Service, finder: ImageFinder): Promise<void> {
    const { nodeId, log, signal } = this.#options
    const { id, specVersion, spec, imageUpdates } = service
    let fault: string | undefined
    let isHeld: true | undefined
    try {
      const found = await finder.find(leaderClient.stale().view, service, signal)
      if (found !== undefined) {
        await leaderClient.submit({
          type: 'authored',
          author: { type: 'image-policy', nodeId },
          command: { type: 'service.follow', id, specVersion, ...found },
        })
        return log('info', 'image-update.started', { service: spec.name, ...found })
      }
    } catch (error) {
      if (signal.aborted || hasCode(error, 'conflict') || isBug(error)) throw error
      fault = sanitizeText(reasonOf(error), limits.reasonCharactersMax)
      if (hasCode(error, 'failed-precondition') && error.detail['isHeld']) isHeld = true
      log('warn', 'image-update.check-failed', { service: spec.name, reason: fault })
    }
    if (fault === imageUpdates?.failedCheck?.reason) return
    const result = defined({ fault, isHeld })
    await leaderClient.submit({ type: 'service.checked', id, specVersion, ...result })
  }
}

function hasFollower({ machine }: Manager): boolean {
  return machine.view.all('service').some(({ spec }) => imagePolicyOf(spec.labels) !== undefined)
}
