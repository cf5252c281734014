# services.duet: one node of a Duet cluster.
#
#   services.duet = {
#     enable = true;
#     openFirewall = true;
#     api.enable = true;
#     settings = {
#       node_id = 1;
#       cluster = "prod";
#       founders = [ { id = 1; address = "a.example:7400"; } … ];
#       timing.stop_ms = 20000;
#     };
#   };
#
# The unit comes from the package (packaging/duetd.service), with its hardening. Put the certificates into /etc/duet, with owner
# root, group duet and mode 0640, because everybody can read the Nix store. The daemon reads them again when they change.
{ self }:
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.duet;
  format = pkgs.formats.toml { };
  port = address: lib.toInt (lib.last (lib.splitString ":" address));
  isLoopback = address: lib.hasPrefix "127." address || lib.hasPrefix "[::1]" address;

  # The keys of `settings.api` take precedence over those that the options below `api` give.
  apiDefaults =
    { listen = "${cfg.api.address}:${toString cfg.api.port}"; }
    // lib.optionalAttrs (cfg.api.tls && !(cfg.settings ? api.cert)) { inherit (cfg.settings.tls) cert key; }
    // lib.optionalAttrs (cfg.api.admins != [ ]) { admins = lib.concatStringsSep "," cfg.api.admins; };
  settings = cfg.settings // lib.optionalAttrs cfg.api.enable { api = apiDefaults // cfg.settings.api or { }; };

  tcpAddresses = lib.filter (address: address != null && !isLoopback address) [
    (settings.api.listen or null)
    (settings.web.listen or null)
  ];
  nodeId = description: lib.mkOption {
    type = lib.types.ints.between 1 4294967295;
    inherit description;
  };
  file = name: lib.mkOption {
    type = lib.types.str;
    default = name;
    description = "PEM file; a relative path is relative to /etc/duet.";
  };
in
{
  options.services.duet = {
    enable = lib.mkEnableOption "duetd, one node of a Duet cluster";

    package = lib.mkOption {
      type = lib.types.package;
      default = self.packages.${pkgs.stdenv.hostPlatform.system}.default;
      defaultText = lib.literalExpression "duet.packages.\${system}.default";
      description = "The package with duetd and duet.";
    };

    openFirewall = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = ''
        Whether to open the UDP port of `settings.listen`, and the TCP ports of the HTTP API and of
        `settings.web.listen` unless they are on loopback. The ports for etcd clients and for metrics stay closed,
        because they may serve clients without authentication.
      '';
    };

    api = {
      enable = lib.mkEnableOption "the HTTP API";
      address = lib.mkOption {
        type = lib.types.strMatching "[0-9.]+|[[].+[]]";
        default = "[::]";
        example = "127.0.0.1";
        description = "IP address of the HTTP API. An IPv6 address needs brackets.";
      };
      port = lib.mkOption {
        type = lib.types.ints.between 1024 65535;
        default = 7480;
        description = "TCP port of the HTTP API. The unit has no privilege for ports below 1024.";
      };
      tls = lib.mkOption {
        type = lib.types.bool;
        default = true;
        description = ''
          Whether to serve HTTPS. The node shows its own certificate, unless `settings.api.cert` and `settings.api.key`
          name another one. Without TLS, the address must be on loopback, as for a proxy on this machine.
        '';
      };
      admins = lib.mkOption {
        type = lib.types.listOf lib.types.str;
        default = [ ];
        example = [ "ops" ];
        description = "Users of the cluster who have the role admin in the HTTP API.";
      };
    };

    settings = lib.mkOption {
      description = "Contents of /etc/duet/duetd.toml: any key described in duetd.toml(5).";
      type = lib.types.submodule {
        freeformType = format.type;
        options = {
          node_id = nodeId "Id of this node: its id in `founders`, or the number that `duet node add` printed.";
          cluster = lib.mkOption {
            type = lib.types.str;
            example = "prod";
            description = "Name of the cluster, as in its certificates.";
          };
          listen = lib.mkOption {
            type = lib.types.str;
            default = "[::]:7400";
            description = "UDP address on which this node serves clients and other nodes.";
          };
          data_dir = lib.mkOption {
            type = lib.types.str;
            default = "/var/lib/duet";
            description = "Directory for this node's data. A directory other than the default must exist and belong to the user duet.";
          };
          tls = {
            ca = file "ca.pem";
            cert = file "node.pem";
            key = file "node.key";
          };
          founders = lib.mkOption {
            type = lib.types.nonEmptyListOf (
              lib.types.submodule {
                options = {
                  id = nodeId "Id of the founder.";
                  address = lib.mkOption {
                    type = lib.types.str;
                    example = "a.example:7400";
                    description = "HOST:PORT at which other nodes and clients reach the founder.";
                  };
                };
              }
            );
            description = "Nodes that form the new cluster as soon as all of them have started. Use the same list on every node. On nodes that join later, leave out founders that were lost.";
          };
        };
      };
    };
  };

  config = lib.mkIf cfg.enable {
    assertions = [
      {
        assertion = cfg.api.enable -> cfg.api.tls || isLoopback settings.api.listen;
        message = "services.duet.api: without TLS, the address must be on loopback, such as 127.0.0.1.";
      }
      {
        assertion = cfg.api.enable -> cfg.api.tls || !(settings ? api.cert || settings ? api.clients);
        message = "services.duet.api: settings.api.cert and settings.api.clients need api.tls = true.";
      }
      {
        assertion = cfg.api.enable -> (cfg.settings ? api.cert) == (cfg.settings ? api.key);
        message = "services.duet.api: set both settings.api.cert and settings.api.key, or neither.";
      }
    ];

    environment.systemPackages = [ cfg.package ];
    environment.etc."duet/duetd.toml".source = format.generate "duetd.toml" settings;

    users.users.duet = {
      isSystemUser = true;
      group = "duet";
      home = "/var/lib/duet";
      description = "Duet key-value store";
    };
    users.groups.duet = { };

    systemd.packages = [ cfg.package ];
    systemd.tmpfiles.packages = [ cfg.package ];
    systemd.services.duetd = {
      wantedBy = [ "multi-user.target" ];
      restartTriggers = [ config.environment.etc."duet/duetd.toml".source ];
      serviceConfig = lib.mkIf (cfg.settings.data_dir != "/var/lib/duet") { ReadWritePaths = [ cfg.settings.data_dir ]; };
    };

    # The same values as in packaging/duet.sysctl.
    boot.kernel.sysctl = {
      "net.core.rmem_max" = lib.mkDefault 8388608;
      "net.core.wmem_max" = lib.mkDefault 8388608;
    };

    networking.firewall.allowedUDPPorts = lib.mkIf cfg.openFirewall [ (port cfg.settings.listen) ];
    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall (map port tcpAddresses);
  };
}
