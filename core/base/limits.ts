// Lists every limit that a user or a client can reach. The name of each limit includes its unit,
// and the comment gives its reason. The first group of limits comes from the Docker API, and
// clients rely on these limits. The remaining limits are Skep's own. They are far above normal use,
// and prevent a single request from filling the log, the memory or the disk.

import { assert } from './assert.ts'

export const limits = {
  /** The name of a service or network must be a DNS label (RFC 1035). */
  nameCharactersMax: 63,
  /** The Docker API's limit on the length of secret and config names. */
  secretNameCharactersMax: 64,
  /**
   * A secret must be smaller than this size, because the secret is replicated in one log entry and
   * stored on tmpfs.
   */
  secretBytesMax: 500 * 1024,
  /** The size limit of a config's data. The data must be smaller than this value. */
  configBytesMax: 1000 * 1024,
  /** The Docker engine does not start a container with less memory than this. */
  memoryBytesMin: 4 * 1024 * 1024,
  /** A thousandth of a CPU is the smallest share that the kernel can enforce. */
  nanoCpusMin: 1_000_000,
  /**
   * With an interval below a millisecond, a container would do nothing but run its health check.
   */
  healthDurationNsMin: 1_000_000,
  /** Certificates that are valid for less than an hour would be renewed constantly. */
  certificateExpiryNsMin: 3_600_000_000_000,
  portMax: 65_535,
  /** The largest user or group ID. The next value is reserved to mean "no ID". */
  userIdMax: 0xff_ff_ff_fe,
  /**
   * The largest file mode, in which all bits of chmod(2) are set: the permissions, setuid, setgid
   * and sticky.
   */
  fileModeMax: 0o7777,
  /** The data path port must be in IANA's range of registered ports. */
  dataPathPortMin: 1_024,
  dataPathPortMax: 49_151,
  /**
   * The maximum prefix length of a subnet. A /29 has 8 addresses, and a smaller subnet would have
   * none left for tasks.
   */
  subnetSizeMax: 29,
  /**
   * The maximum number of routes that the managers store for one node. A typical host has only a
   * few.
   */
  nodeRoutesMax: 500,
  /** The smallest MTUs that IPv4 hosts and IPv6 links must support (RFC 791, RFC 8200). */
  mtuMin: 576,
  mtu6Min: 1_280,
  /** The largest MTU, which is the maximum size of an IP packet. */
  mtuMax: 65_535,

  /** The maximum size of one service spec. The spec is copied into each task of the service. */
  serviceSpecBytesMax: 1024 * 1024,
  /**
   * The maximum number of tasks in one service. Each task takes a few kB of memory on every
   * manager.
   */
  replicasMax: 10_000,
  /**
   * The maximum number of nodes in a cluster. Every node stores the table of all cluster members,
   * and rejects a table with more entries than this.
   */
  nodesMax: 20_000,
  /** The maximum number of labels on one object. */
  labelsMax: 1_000,
  /**
   * The maximum length of a label key. DNS-style keys have at most 253 characters, but some users
   * put paths in keys.
   */
  labelKeyCharactersMax: 1_024,
  /**
   * The maximum length of a label value. Proxies are configured through labels, so values can be
   * long.
   */
  labelValueCharactersMax: 64 * 1024,
  /**
   * The maximum number of items in any list or map of a request, such as the variables of a service.
   */
  listItemsMax: 10_000,
  /** The maximum nesting depth of a request. A stack, which is the deepest one, has eleven levels. */
  jsonDepthMax: 64,
  /**
   * The maximum size of an ordinary request. A config with 1000 KiB of data takes less than half of the
   * bytes in base64.
   */
  requestBytesMax: 4 * 1024 * 1024,
  /** The maximum size of a request that has only a few settings, such as a schedule or a login. */
  settingsBytesMax: 256 * 1024,
  /** The maximum number of values in any request. 2,000 services with 150 variables each have fewer. */
  requestValuesMax: 400_000,
  /** The maximum length of a name, a path or a similar field. Linux allows 4,096 bytes for a path. */
  fieldCharactersMax: 16 * 1024,
  /**
   * The maximum number of mounts, networks, constraints or similar items of a service. The scheduler
   * examines each of them for every node.
   */
  serviceItemsMax: 1_000,
  /** The limit of the lists that have two or three items in practice, such as a network's subnets. */
  shortListItemsMax: 64,
  /**
   * The maximum size of a stack's request, and its numbers of services and networks. The leader plans a
   * whole stack without a pause, and a manager with 512 MB must hold several of its revisions.
   */
  stackBytesMax: 8 * 1024 * 1024,
  stackServicesMax: 2_000,
  stackNetworksMax: 1_000,
  /** The labels of all networks, secrets and configs of a stack. Each is checked for typing errors. */
  stackLabelsMax: 30_000,
  /** The limits on the sum of all tasks of a service or stack. See core/spec/workload.ts. */
  workloadBytesMax: 16 * 1024 * 1024,
  workloadValuesMax: 1_000_000,
  workloadAttachmentsMax: 20_000,
  workloadTemplateStepsMax: 250_000,
  /** These limits count each service once. */
  workloadSettingsMax: 150_000,
  workloadWordsMax: 80_000,
  workloadNetworksMax: 5_000,
  /**
   * The maximum number of services that one service can depend on. Each dependency is checked while
   * tasks are waiting.
   */
  dependenciesMax: 100,
  /**
   * The maximum number of published ports of one service. Each port needs a socket on every node.
   */
  portsMax: 1_000,
  /**
   * The maximum number of host names in a cluster. Every node holds the certificate and key of
   * every host name.
   */
  hostNamesMax: 1_000,
  /**
   * The maximum number of routes (host name plus path) in a cluster. Every node holds all routes.
   */
  hostRoutesMax: 4_000,
  /**
   * The maximum number of listening ports that a node reports for a container. A long list is not
   * useful, because Skep selects a port automatically only if there is exactly one. Otherwise the
   * user must choose.
   */
  listeningPortsMax: 16,
  /** The maximum length of the URL path in an HTTP route. */
  hostPathCharactersMax: 255,
  /**
   * The minimum number of Raft entries between snapshots. With a lower value, a manager would do
   * nothing but write snapshots.
   */
  snapshotIntervalMin: 1,
  /**
   * The maximum number of standalone containers that one node can attach to cluster networks. Each
   * container takes an address from a subnet that all nodes share.
   */
  attachmentsPerNodeMax: 1_000,
  /** The maximum number of named volumes that one node reports to the managers. */
  volumesPerNodeMax: 1_000,
  /** The maximum number of fleets that one node names to the managers, which store those names after a restore. */
  fleetsPerNodeMax: 100,
  /**
   * The maximum length of a volume's name. The name is used as a directory name, so the same limit
   * applies.
   */
  volumeNameCharactersMax: 255,
  /**
   * The maximum number of task slots (service replicas) that are recorded as users of a volume.
   * Without a limit, the slots of removed services would accumulate.
   */
  volumeSlotsMax: 1_000,
  /** The maximum number of registries for which the cluster stores credentials. */
  loginsMax: 1_000,
  /**
   * The maximum length of registry credentials in base64. Some cloud tokens have thousands of
   * characters, but credentials must fit in an HTTP header.
   */
  loginCharactersMax: 32 * 1024,
  /** The maximum number of combinations of host name and path in one Traefik rule. */
  ruleMatchesMax: 100,
  /**
   * The maximum number of Traefik or Caddy routers and paths for one host name. Each is compared
   * with all the others, which takes quadratic time.
   */
  claimsPerNameMax: 200,
  /**
   * The maximum number of basic auth users of one route. Every node holds the password hashes of
   * these users, and searches them for each request.
   */
  basicAuthUsersMax: 200,
  /**
   * The highest bcrypt cost that htpasswd generates. Each increment doubles the time to check a
   * password, and a check at this cost takes about ten seconds.
   */
  bcryptCostMax: 17,
  /**
   * The maximum number of concurrent certificate orders. Let's Encrypt accepts 20 requests per
   * second from one address.
   */
  ordersAtOnceMax: 10,
  /**
   * How many times per hour `host retry` may be used for one host name. Let's Encrypt blocks a host
   * name after five failures in an hour.
   */
  retriesPerHourMax: 3,
  /**
   * The maximum number of unused certificates that are kept. A certificate is unused if no service
   * uses its host name any more.
   */
  unusedCertificatesMax: 1_000,
  /**
   * The maximum length of a certificate chain or a key. Three certificates with 4096-bit RSA keys
   * take 6 kB.
   */
  pemCharactersMax: 64 * 1024,
  /**
   * The maximum length of an ACME URL (directory, order or account), and of an external account's
   * ID and key.
   */
  acmeUrlCharactersMax: 2_048,
  /** The maximum number of alert targets. Every alert causes one request to each target. */
  alertTargetsMax: 16,
  /**
   * The maximum number of alerts that the cluster stores. The whole list is rewritten on every
   * change.
   */
  alertsMax: 200,
  /**
   * The maximum length of an alert target's URL. Teams and Power Automate URLs have several hundred
   * characters.
   */
  alertUrlCharactersMax: 2_048,
  /**
   * The maximum length of an alert target's template, and of the request body that the template
   * produces.
   */
  alertTemplateCharactersMax: 4_096,
  alertBodyCharactersMax: 32 * 1024,
  /**
   * The maximum size of an alert's text. Discord accepts 2,000 characters, and ntfy turns a text of
   * more than 4,096 bytes into an attachment.
   */
  alertTextBytesMax: 1_800,
  /** The maximum number of finished tasks that are kept per slot. Each task takes a few kB. */
  taskHistoryMax: 1_000,
  /** The maximum heartbeat period. With this period, a lost node is noticed after about three hours. */
  heartbeatPeriodNsMax: 3_600_000_000_000,
  /**
   * The maximum number of cluster key rotations that a handshake or a member table carries. Nodes
   * that were offline during a key rotation need them.
   */
  formerKeysMax: 16,
  /**
   * The maximum number of cluster key rotations after which an offline node reconnects by itself.
   * This covers a daily rotation for 13 years. Each rotation adds 90 bytes to the cluster object.
   */
  retiredKeysMax: 5_000,
  /**
   * The maximum nesting depth and the maximum total number of included or extended Compose files.
   * Typical projects have only a few such files.
   */
  composeDepthMax: 20,
  composeFilesMax: 200,
  /**
   * The maximum number of values and characters to which aliases, variables, env files or `extends`
   * may expand a Compose file. A few lines could otherwise use all memory. The largest stack that a
   * manager accepts stays below both limits.
   */
  composeValuesMax: 2_000_000,
  composeCharactersMax: 32_000_000,
  /**
   * The maximum number of browsers that are logged in to one `agent ui`. The same limit applies to
   * unused login links.
   */
  uiBrowsersMax: 8,
  /**
   * How long a login link is valid. The user has enough time to open an ssh tunnel, but a link that
   * is left in a terminal soon expires.
   */
  uiLinkMs: 10 * 60_000,
  /** How long a login at the web UI's permanent address lasts. */
  uiSessionMs: 7 * 24 * 60 * 60_000,
  /** The login attempts of one client at one manager. A team may share one address. */
  uiLoginsPerMinuteMax: 10,
  /** `agent ui` exits when no browser tab has been visible for this long. */
  uiUnseenMs: 60 * 60_000,
  /**
   * The maximum number of visible browser tabs. Each tab holds up to five connections to the agent.
   */
  uiStreamsMax: 16,
  /**
   * The limits on the number of concurrent commands from the web UI, and on how long each command
   * waits for a service change to finish.
   */
  uiCommandsMax: 8,
  uiCommandMs: 30 * 60_000,
  /**
   * `uiRequestsMax` limits the concurrent requests to each HTTP route of the web UI, except for
   * streams and commands. `uiConnectionsMax` limits the connections to `agent ui`. A browser opens
   * six connections.
   */
  uiRequestsMax: 48,
  uiConnectionsMax: 128,
  /**
   * The maximum number of tasks and slots for which one node reports resource usage. To measure a
   * task, the node reads five files.
   */
  measuredTasksMax: 4_000,
  /** The maximum number of services in one node's usage history. Each service takes 4 to 5 kB. */
  historyServicesMax: 64,
  /**
   * The maximum number of problems in the cluster status, and the maximum number of consequences
   * for each problem. Further problems and consequences are counted but not listed.
   */
  conditionsMax: 100,
  consequencesMax: 10,
  /** The maximum length of a task's error when the error is quoted in a problem description. */
  reasonCharactersMax: 500,
  /** The maximum length of a health check's output in a task's status, which every manager stores. */
  checkOutputCharactersMax: 500,
  /**
   * The maximum number of `agent doctor` findings for one machine. There are about a dozen checks.
   */
  findingsMax: 16,
  /** The number of bugs that an agent remembers for the trial of the next agent. */
  knownBugsMax: 256,
  /**
   * The maximum number of connections to --metrics-addr. Each Prometheus server needs one
   * connection.
   */
  scrapersMax: 32,
  /**
   * The maximum number of validation problems that one error lists. Further problems are only
   * counted.
   */
  problemsMax: 20,
} as const

assert(
  limits.secretBytesMax < limits.serviceSpecBytesMax,
  'the secret size limit is below the spec size limit',
)
assert(
  limits.configBytesMax < limits.serviceSpecBytesMax,
  'the config size limit is below the spec size limit',
)
