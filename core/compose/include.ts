// include: other compose files, whose services, networks and so on belong to this one too.
//
//   include:
//     - ../db/compose.yaml                       paths in it begin at ../db, and ../db/.env has its defaults
//     - path: [a.yaml, a.override.yaml]          merged
//       project_directory: ..
//       env_file: ../a.env
//
// They are merged before the file that includes them, so that its own word goes first.

import type { ComposeFile } from './compose-file.ts'
import { absolutePath } from './resolve.ts'

/** Files that are read as one, with a folder and variables of their own. All paths are whole. */
export interface IncludedFiles {
  readonly paths: readonly string[]
  /** Where relative paths in them begin. */
  readonly directory: string
  /** Files of variables that go behind those of the environment. */
  readonly envFiles: readonly string[]
  /** These must be there; else it is the `.env` of the folder. */
  readonly hasOwnEnvFiles: boolean
}

/** What a file includes. `folder` is where its own paths begin. */
export function includedFiles(
  { include = [] }: ComposeFile,
  directory: string,
): readonly IncludedFiles[] {
  return include.map(({ path, project_directory: project, env_file: envFiles }) => {
    const paths = path.map((each) => absolutePath(directory, each))
    const own = absolutePath(project === undefined ? (paths[0] ?? '') : directory, project ?? '..')
    return {
      paths,
      directory: own,
      hasOwnEnvFiles: envFiles !== undefined,
      envFiles: (envFiles ?? [`${own}/.env`]).map((each) => absolutePath(directory, each)),
    }
  })
}

/** True for what Compose would fetch from elsewhere: a Git repository, a registry, a web server. */
export function isRemote(path: string): boolean {
  return /^(?:[a-z][a-z0-9+.-]*:\/\/|git@|github\.com\/)/i.test(path)
}
