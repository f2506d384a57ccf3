// Finds a repository below its target. If the target is itself a restic repository, a volume with a
// name such as "data" needs another directory.

import type { BackupTarget } from '../../../core/object/volume/backup-target.ts'
import type { Store } from '../contracts.ts'
import { listFiles } from '../restic/repository.ts'
import { openStore, type StoreOptions } from '../stores/open-store.ts'

export type Place = Pick<BackupTarget, 'location'> & StoreOptions

const resticNames = ['config', 'data', 'index', 'keys', 'locks', 'snapshots']

/** Returns the repository's directory. An existing repository stays in use. */
export async function locateRepository(place: Place, name: string): Promise<string> {
  if (!resticNames.includes(name) || (await hasRepository(place, name))) return name
  const escaped = `_volume_${name}`
  return (await hasRepository(place, escaped)) || (await mayBeRepository(place)) ? escaped : name
}

export function hasRepository(place: Place, directory: string): Promise<boolean> {
  const store = openStore(place, directory, place)
  return hasKeys(store).finally(() => store.close())
}

export async function hasKeys(store: Store): Promise<boolean> {
  return (await listFiles(store, 'keys')).length > 0
}

/** A store on a server needs a directory name, which a whole bucket or a home directory lacks. */
async function mayBeRepository(place: Place): Promise<boolean> {
  const { location } = place
  if (location.type === 'directory') return await hasRepository(place, '')
  const [, path = '', name = ''] = /^(\/?)(.*)$/.exec(location.path) ?? []
  if (name === '' || name === '.') return true
  return await hasRepository({ ...place, location: { ...location, path } }, name)
}
