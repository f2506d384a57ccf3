// A file that selection.ts has narrowed remembers the whole project. Every decision that involves
// several services must use the whole project, or a later full deployment would restart services.

import { memoized } from '../base/maps.ts'
import type { ComposeFile } from './compose-file.ts'

/** Returns the file together with everything that --service has left out. */
export const wholeFile = memoized((file: ComposeFile): ComposeFile => {
  const { whole, ...own } = file
  if (whole === undefined) return file
  return {
    ...own,
    services: { ...whole.services, ...own.services },
    networks: { ...whole.networks, ...own.networks },
    volumes: { ...whole.volumes, ...own.volumes },
    secrets: { ...whole.secrets, ...own.secrets },
    configs: { ...whole.configs, ...own.configs },
  }
})

export function isSelected({ services }: ComposeFile, key: string): boolean {
  return Object.hasOwn(services, key)
}
