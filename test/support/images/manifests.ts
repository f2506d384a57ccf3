// Creates manifest stores, and the manifests that lead to an image configuration.

import type { Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import {
  ManifestStore,
  type ManifestStoreOptions,
} from '../../../agent/containers/images/manifest-store.ts'
import { architectureName } from '../../../agent/containers/images/platform.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { scratchDirectory } from '../scratch.ts'
import { digestOf } from './image-store.ts'

export function makeManifestStore(
  t: Test,
  options: Partial<ManifestStoreOptions> = {},
): ManifestStore {
  const directory = scratchDirectory(t)
  return new ManifestStore({ directory, disk: realDisk, clock: systemClock, ...options })
}

export function manifestOf(config: Uint8Array): Buffer {
  return Buffer.from(JSON.stringify({ schemaVersion: 2, config: { digest: digestOf(config) } }))
}

/** Returns an index with a manifest for this machine, and optionally one for s390x. */
export function indexOf(own: Uint8Array, other?: Uint8Array): Buffer {
  const entryOf = (manifest: Uint8Array, architecture: string) => ({
    digest: digestOf(manifest),
    platform: { os: 'linux', architecture },
  })
  const manifests = [...(other ? [entryOf(other, 's390x')] : []), entryOf(own, architectureName())]
  return Buffer.from(JSON.stringify({ schemaVersion: 2, manifests }))
}
