// Reads dockerd's registry settings for the embedded runtime, so that a node that used to run
// Docker pulls images in the same way.
//
//   /etc/docker/daemon.json   {"registry-mirrors": [...], "insecure-registries": [...], "proxies": {...}}

import { reasonOf } from '../../core/base/error.ts'
import { readJson } from '../../core/base/json.ts'
import type { Log } from '../../core/base/log-record.ts'
import { type JsonRecord, list, record, text } from '../../core/base/loose-json.ts'
import { withoutCredentials } from '../../core/base/url-credentials.ts'
import {
  parseInsecureRegistry,
  parseMirror,
  type RegistrySettings,
} from '../base/registry-settings.ts'
import { readFileSync } from '../base/startup-files.ts'
import type { ConnectionSettings } from './connections.ts'
import { proxySettingsOf } from './proxy-rules.ts'

export interface RegistryHttpOptions extends RegistrySettings, ConnectionSettings {}

const dockerSettingsPath = '/etc/docker/daemon.json'

/**
 * Merges the command-line flags with the file. As in dockerd, proxies in the file override the
 * environment. Invalid settings are logged and ignored.
 */
export function registryOptions(
  flags: RegistrySettings,
  around: {
    readonly env: Readonly<Record<string, string | undefined>>
    readonly log: Log
    /** The settings file. The default is dockerd's daemon.json. */
    readonly path?: string
  },
): RegistryHttpOptions {
  const { env, log, path = dockerSettingsPath } = around
  const fail = (reason: string): void =>
    log('warn', 'registry.settings-unreadable', { path, reason })
  const settings = readSettings(path, fail)
  const each = (key: string, parse: (text: string) => string): readonly string[] =>
    list(settings[key]).flatMap((value) => {
      try {
        return parse(text(value))
      } catch (error) {
        fail(`${key}: ${withoutCredentials(JSON.stringify(value))} ${reasonOf(error)}`)
        return []
      }
    })
  const proxies = record(settings['proxies'])
  const given = proxySettingsOf(env)
  return {
    insecure: [...flags.insecure, ...each('insecure-registries', parseInsecureRegistry)],
    mirrors: [...new Set([...flags.mirrors, ...each('registry-mirrors', parseMirror)])],
    proxies: {
      https: text(proxies['https-proxy']) || given.https,
      http: text(proxies['http-proxy']) || given.http,
      none: text(proxies['no-proxy']) || given.none,
    },
  }
}

let loaded: (() => string) | undefined

/**
 * Reads the file once, as dockerd does. The daemon calls this at its start. The result returns the
 * text, or throws the error of the read.
 */
export function loadDockerSettings(): () => string {
  if (loaded !== undefined) return loaded
  try {
    const json = readFileSync(dockerSettingsPath, 'utf8')
    loaded = () => json
  } catch (error) {
    loaded = () => {
      throw error
    }
  }
  return loaded
}

function readSettings(path: string, fail: (reason: string) => void): JsonRecord {
  try {
    return record(
      readJson(path === dockerSettingsPath ? loadDockerSettings()() : readFileSync(path, 'utf8')),
    )
  } catch (error) {
    const isThere = !(error instanceof Error && 'code' in error && error.code === 'ENOENT')
    if (isThere) fail(reasonOf(error))
    return {}
  }
}
