//! The addresses of a three-broker cluster, and the faults that they can have.

use crate::server::Server;
use crate::tcp_proxy::TcpProxy;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use testkit::kafka::gateway::Gateway;

/// The index of the *listed* address: the bootstrap address in the client's configuration. The
/// index of a broker's advertised address is that broker's id.
pub(super) const LISTED: usize = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Refuse,
    AcceptAndClose,
    GoSilent,
    /// A broker returns at a new address. The listed address returns in front of another broker.
    Move,
    /// A broker of an unrelated cluster answers at the address.
    OtherCluster,
    /// Metadata responses list no brokers.
    EmptyMetadata,
    /// Metadata responses tell the client to bootstrap again.
    RebootstrapRequired,
    /// The process reloads its profile while the addresses refuse connections.
    Reload,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::Refuse,
        Self::AcceptAndClose,
        Self::GoSilent,
        Self::Move,
        Self::OtherCluster,
        Self::EmptyMetadata,
        Self::RebootstrapRequired,
        Self::Reload,
    ];
}

/// The bootstrap address and each broker's advertised address. Each is a TCP proxy, which can cut
/// or silence connections, in front of a gateway, which rewrites Kafka's metadata responses.
pub(super) struct Network {
    addresses: Vec<(TcpProxy, Arc<Gateway>)>,
    /// The broker behind the listed address is the first.
    brokers: Vec<String>,
    /// The broker of the unrelated cluster for [`Fault::OtherCluster`].
    pub(super) other: Server,
}

impl Network {
    pub(super) async fn new(brokers: Vec<String>, other: Server) -> Self {
        let listed = Gateway::to(&brokers[0]).await;
        let mut addresses = vec![(TcpProxy::to(listed.address).await, Arc::clone(&listed))];
        for broker in &brokers {
            let gateway = listed.sibling(broker).await;
            let proxy = TcpProxy::to(gateway.address).await;
            gateway.advertise(proxy.address);
            addresses.push((proxy, gateway));
        }
        Self { addresses, brokers, other }
    }

    pub(super) fn listed(&self) -> SocketAddr {
        let (proxy, _) = &self.addresses[LISTED];
        proxy.address
    }

    pub(super) fn connections(&self) -> usize {
        self.addresses.iter().map(|(proxy, _)| proxy.connections()).sum()
    }

    /// Starts a fault at one address: [`LISTED`], or a broker's id.
    pub(super) async fn begin(&mut self, fault: Fault, index: usize) {
        let (proxy, gateway) = &mut self.addresses[index];
        match fault {
            Fault::Refuse | Fault::Move | Fault::Reload => proxy.cut().await,
            Fault::AcceptAndClose => {
                let [unused] = testkit::ports::reserve();
                proxy.cut().await;
                proxy.restore_to((Ipv4Addr::LOCALHOST, unused).into()).await;
            }
            Fault::OtherCluster => {
                let impostor = Gateway::to(&self.other.url().await).await;
                impostor.advertise(proxy.address);
                proxy.cut().await;
                proxy.restore_to(impostor.address).await;
            }
            Fault::GoSilent => proxy.start_silence(),
            Fault::EmptyMetadata => gateway.hide_brokers(),
            Fault::RebootstrapRequired => gateway.require_rebootstrap(),
        }
    }

    /// Ends the fault that [`Self::begin`] started at that address.
    pub(super) async fn end(&mut self, fault: Fault, index: usize) {
        let (proxy, gateway) = &mut self.addresses[index];
        match fault {
            Fault::Refuse | Fault::Reload => proxy.restore().await,
            Fault::Move if index == LISTED => {
                self.brokers.rotate_left(1);
                *gateway = gateway.sibling(&self.brokers[0]).await;
                proxy.restore_to(gateway.address).await;
            }
            Fault::Move => {
                *proxy = TcpProxy::to(gateway.address).await;
                gateway.advertise(proxy.address);
            }
            Fault::AcceptAndClose | Fault::OtherCluster => {
                proxy.cut().await;
                proxy.restore_to(gateway.address).await;
            }
            Fault::GoSilent => proxy.end_silence(),
            // An edit that changes nothing replaces the fault's edit of the responses.
            Fault::EmptyMetadata | Fault::RebootstrapRequired => gateway.edit(|_, _| {}),
        }
    }
}
