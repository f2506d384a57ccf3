// Lets the agent of a Docker node ask registries itself, with Docker's settings. Docker's API neither
// returns a manifest nor resolves a tag without a request that counts towards the pull limit.

import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import type { Clock } from '../../base/clock.ts'
import type { RegistrySettings } from '../../base/registry-settings.ts'
import { type RegistryHttpOptions, registryOptions } from '../../outbound/docker-settings.ts'
import type { ManifestStore } from '../images/manifest-store.ts'
import { RegistryClient } from '../images/registry/registry-client.ts'

/** Returns a function that provides the client for the settings in Docker's response to /info. */
export function dockerRegistries(options: {
  readonly flags: RegistrySettings
  readonly manifests: ManifestStore
  readonly clock: Clock
  readonly log: Log
}): (info: JsonRecord) => RegistryClient {
  const { flags, manifests, clock, log } = options
  const own = registryOptions(flags, { env: process.env, log })
  let latest: { readonly key: string; readonly client: RegistryClient } | undefined
  return (info) => {
    const settings = withDockerSettings(own, info)
    const key = JSON.stringify(settings)
    // The connections of a replaced client are closed by their idle timeout.
    if (latest?.key !== key) {
      latest = { key, client: new RegistryClient({ ...settings, manifests, clock }) }
    }
    return latest.client
  }
}

/** Adds the settings that Docker has from its flags and its environment. */
export function withDockerSettings(
  own: RegistryHttpOptions,
  info: JsonRecord,
): RegistryHttpOptions {
  const config = record(info['RegistryConfig'])
  const named = Object.entries(record(config['IndexConfigs']))
    .filter(([, index]) => record(index)['Secure'] === false)
    .map(([name]) => name)
  const mirrors = list(config['Mirrors'])
    .map(text)
    .filter((url) => URL.canParse(url))
  const [https, http] = [text(info['HttpsProxy']), text(info['HttpProxy'])]
  // Docker masks the password of its proxy, so the agent's own proxy is preferred.
  const hasOwnProxy = Boolean(own.proxies.https || own.proxies.http)
  return {
    insecure: [...own.insecure, ...named, ...list(config['InsecureRegistryCIDRs']).map(text)],
    mirrors: [...new Set([...mirrors, ...own.mirrors])],
    proxies: hasOwnProxy ? own.proxies : { https, http, none: text(info['NoProxy']) },
  }
}
