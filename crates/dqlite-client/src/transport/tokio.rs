//! A tokio stream with its session.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use dqlite_proto::{ProtocolError, Session};
use socket2::{SockRef, Socket};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Empty};
use tokio::net::TcpStream;
use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;

use crate::address::Address;
use crate::clock;
use crate::error::{Error, Loss, Result};
use crate::function::Functions;
use crate::platform;
use crate::transport::exchange::{self, Drain, Exchange, StopReason};
use crate::transport::silence::{MIN_SILENCE, SILENCE_TIMEOUT, SilenceObserver, SilenceReporter};
use crate::transport::socket;

/// The buffer space for each read.
const MAX_READ_BYTES: usize = 64 << 10;
/// The time for reading why a server has closed the connection.
const CLOSING_REASON_TIMEOUT: Duration = Duration::from_millis(50);

/// A stream that a session can run on.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Acknowledges received data immediately, on TCP sockets.
    fn set_quick_ack(&self) {}

    /// Returns true if the stream is open and has no unread data. This asks the kernel, because
    /// tokio's own information may be out of date.
    fn is_idle(&self) -> bool;

    /// Registers the stream with the current runtime instead of the one that opened it. Streams of
    /// a user-supplied dialer stay with their runtime.
    fn enter_runtime(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// A second handle to the socket, if there is one.
    fn socket(&self) -> Option<Socket> {
        None
    }
}

impl Stream for TcpStream {
    fn enter_runtime(&mut self) -> io::Result<()> {
        // The duplicate refers to the same connection and stays non-blocking.
        let socket = SockRef::from(&*self).try_clone()?;
        *self = Self::from_std(socket.into())?;
        Ok(())
    }

    fn set_quick_ack(&self) {
        platform::set_quick_ack(&SockRef::from(self));
    }

    fn is_idle(&self) -> bool {
        socket::is_idle(&SockRef::from(self))
    }

    fn socket(&self) -> Option<Socket> {
        SockRef::from(self).try_clone().ok()
    }
}

#[cfg(unix)]
impl Stream for platform::UnixStream {
    fn enter_runtime(&mut self) -> io::Result<()> {
        let socket = SockRef::from(&*self).try_clone()?;
        *self = Self::from_std(socket.into())?;
        Ok(())
    }

    fn is_idle(&self) -> bool {
        socket::is_idle(&SockRef::from(self))
    }

    fn socket(&self) -> Option<Socket> {
        SockRef::from(self).try_clone().ok()
    }
}

impl Stream for Empty {
    fn is_idle(&self) -> bool {
        false
    }
}

/// A connection. The future of each exchange can be dropped: the server is asked to end the
/// statement if it supports that, and the rest of the reply is read before the next exchange.
pub(crate) struct TokioLink {
    stream: Box<dyn Stream>,
    session: Session,
    address: Address,
    /// True if a part of a reply has arrived and more is expected.
    mid_reply: bool,
    /// The runtime that reports the readiness of the stream.
    runtime: Id,
    silence: SilenceReporter,
    functions: Option<Arc<Functions>>,
    /// Ends the running exchange as its deadline would.
    pub(crate) early_deadline: Option<Arc<Notify>>,
    /// True once an exchange has taken the notification of `early_deadline`.
    has_ended_early: bool,
}

impl TokioLink {
    pub(crate) fn new(stream: Box<dyn Stream>, session: Session, address: Address) -> Self {
        Self {
            runtime: Handle::current().id(),
            stream,
            session,
            address,
            mid_reply: false,
            silence: SilenceReporter::default(),
            functions: None,
            early_deadline: None,
            has_ended_early: false,
        }
    }

    pub(crate) fn set_early_deadline(&mut self, signal: Option<Arc<Notify>>) {
        (self.early_deadline, self.has_ended_early) = (signal, false);
    }

    /// Completes at the early deadline, also if that has passed.
    pub(crate) async fn ended_early(&self) {
        match &self.early_deadline {
            _ if self.has_ended_early => {}
            Some(signal) => signal.notified().await,
            None => pending().await,
        }
    }

    pub(crate) const fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) const fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    pub(crate) fn use_functions(&mut self, functions: Arc<Functions>) {
        let definitions = Arc::clone(&functions.definitions);
        self.session.use_functions(definitions);
        self.functions = Some(functions);
    }

    pub(crate) const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns true if the connection is open and no bytes are pending. Sends nothing.
    pub(crate) fn is_idle(&self) -> bool {
        self.session.is_idle() && !self.session.is_lost() && self.stream.is_idle()
    }

    /// Prepares the connection for the next request: reads the rest of abandoned replies and
    /// detects a closed connection. Sends no request of the caller.
    pub(crate) async fn ready(&mut self, deadline: Instant) -> Result<()> {
        self.enter_runtime();
        self.abandon();
        if self.session.is_lost() {
            return Err(Error::ended(self.address.as_str(), None));
        }

        if !self.session.is_idle() {
            let drained = self.bounded(&mut Drain, deadline).await;
            drained.map_err(|stop| stop.plain(&mut self.session, self.address.as_str()))?;
        } else if !self.stream.is_idle() {
            let input = self.session.input();
            input.reserve(MAX_READ_BYTES);
            // Data or the end of the stream has arrived, so this is quick.
            let read = self.stream.read_buf(input);
            let _ = tokio::time::timeout(CLOSING_REASON_TIMEOUT, read).await;
            let reason = exchange::closing_reason(self.session.input());
            self.session.lose();
            return Err(Error::ended(self.address.as_str(), reason));
        }

        if self.session.is_lost() {
            return Err(Error::ended(self.address.as_str(), None));
        }
        Ok(())
    }

    /// Moves the stream to the current runtime. The one that opened it may have ended, as with a
    /// static pool in several `#[tokio::test]` functions.
    fn enter_runtime(&mut self) {
        let runtime = Handle::current().id();
        if self.runtime != runtime {
            self.runtime = runtime;
            if self.stream.enter_runtime().is_err() {
                self.session.lose();
            }
        }
    }

    /// Sends queued requests without waiting. The next call sends the rest.
    pub(crate) fn flush(&mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        let _ = self.write(&mut cx);
    }

    /// Runs an exchange until its result or the deadline.
    pub(crate) async fn run<X: Exchange>(
        &mut self,
        exchange: &mut X,
        deadline: Instant,
    ) -> Result<X::Output> {
        self.enter_runtime();
        let mut call = Call {
            link: self,
            started: clock::now(),
            is_over: false,
        };
        let mut result = call.link.bounded(exchange, deadline).await;

        if matches!(result, Err(StopReason::Late(after)) if after >= MIN_SILENCE) {
            call.link.report_silence(deadline);
        }
        if let Err(StopReason::Late(after)) = result
            && exchange.stop()
            && exchange::interrupt(&mut call.link.session)
        {
            let until = clock::now() + exchange::interrupt_timeout(exchange.call(), after);
            result = StopReason::ended(after, call.link.bounded(exchange, until).await);
        }

        call.is_over = true;
        drop(call);
        let result =
            result.map_err(|stop| stop.settle(exchange, &mut self.session, self.address.as_str()));
        self.close_if_cut();
        result
    }

    /// Abandons the outstanding requests without waiting. A server that supports it is asked to end
    /// them.
    pub(crate) fn abandon(&mut self) {
        if exchange::abandon_all(&mut self.session) {
            // The next call sends the rest.
            let mut cx = Context::from_waker(Waker::noop());
            let _ = self.write(&mut cx);
        }
        self.close_if_cut();
    }

    /// Closes the connection if a request was abandoned after a part of it was sent. The server
    /// then drops the incomplete request. Sending the rest later would execute a statement that was
    /// reported as not sent.
    fn close_if_cut(&mut self) {
        if self.session.is_cut() {
            self.close_stream();
        }
    }

    pub(crate) fn close_stream(&mut self) {
        self.silence.stop();
        self.stream = Box::new(tokio::io::empty());
    }

    async fn bounded<X: Exchange>(
        &mut self,
        exchange: &mut X,
        deadline: Instant,
    ) -> Result<X::Output, StopReason> {
        let started = clock::now();
        let early_deadline = self.early_deadline.clone();
        let mut notified = early_deadline.as_deref().map(|it| Box::pin(it.notified()));
        let mut is_early = false;

        let result = {
            let driven = self.drive(exchange, deadline);
            let mut driven = pin!(tokio::time::timeout_at(deadline.into(), driven));
            poll_fn(|cx| {
                let ended_at = match driven.as_mut().poll(cx) {
                    Poll::Ready(Ok(result)) => return Poll::Ready(result),
                    Poll::Ready(Err(_)) => deadline,
                    Poll::Pending => match notified.as_mut().map(|it| it.as_mut().poll(cx)) {
                        Some(Poll::Ready(())) => {
                            is_early = true;
                            clock::now()
                        }
                        _ => return Poll::Pending,
                    },
                };
                let after = ended_at.saturating_duration_since(started);
                Poll::Ready(Err(StopReason::Late(after)))
            })
            .await
        };

        self.has_ended_early |= is_early;
        result
    }

    async fn drive<X: Exchange>(
        &mut self,
        exchange: &mut X,
        deadline: Instant,
    ) -> Result<X::Output, StopReason> {
        loop {
            while let Some(event) = self
                .session
                .event()
                .map_err(|error| self.protocol_error(error))?
            {
                let output = exchange
                    .event(&mut self.session, event)
                    .map_err(StopReason::of)?;
                if let Some(output) = output {
                    return Ok(output);
                }
            }
            if let Some(output) = exchange.rest(&self.session) {
                return Ok(output);
            }

            if let Some(functions) = &self.functions {
                functions.serve(&mut self.session);
            }
            self.read(deadline).await?;
        }
    }

    async fn read(&mut self, deadline: Instant) -> Result<(), StopReason> {
        let read = if let Some(read) = self.read_until_silent().await {
            read
        } else {
            self.report_silence(deadline);
            poll_fn(|cx| self.poll(cx)).await
        };
        match read {
            Ok(0) => Err(self.connection_lost(Loss::Closed)),
            Ok(_) => {
                self.silence.stop();
                self.mid_reply = true;
                Ok(())
            }
            Err(error) => Err(self.connection_lost(Loss::Io(error))),
        }
    }

    /// Reads once. Returns `None` if the server is silent.
    async fn read_until_silent(&mut self) -> Option<io::Result<usize>> {
        if !self.silence.is_enabled() {
            return Some(poll_fn(|cx| self.poll(cx)).await);
        }
        let read = tokio::time::timeout(SILENCE_TIMEOUT, poll_fn(|cx| self.poll(cx)));
        read.await.ok()
    }

    /// Reports silence of the server to this observer from now on.
    pub(crate) fn report_silence_to(&mut self, observer: Arc<dyn SilenceObserver>) {
        self.silence = SilenceReporter::new(observer);
    }

    fn report_silence(&self, deadline: Instant) {
        if self.session.expects_reply_soon() {
            let socket = || self.stream.socket().map(Arc::new);
            self.silence.report(&self.address, socket, deadline);
        }
    }

    /// Reads once, for replies that the caller takes from the session itself.
    pub(crate) async fn more(&mut self, deadline: Instant) -> Result<()> {
        let started = clock::now();
        let read = tokio::time::timeout_at(deadline.into(), self.read(deadline)).await;
        let read = read.unwrap_or_else(|_| Err(StopReason::Late(deadline - started)));
        read.map_err(|stop| stop.plain(&mut self.session, self.address.as_str()))
    }

    /// Sends pending output and reads. A server may reject a request and close at once, so its
    /// reply is read even if sending failed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.session.pending() <= 1 && !self.session.output().is_empty() {
            self.mid_reply = false;
        }
        let failed = self.write(cx).err();
        if self.mid_reply && self.session.pending() > 0 {
            self.stream.set_quick_ack();
        }
        let input = self.session.input();
        input.reserve(MAX_READ_BYTES);
        match (pin!(self.stream.read_buf(input)).poll(cx), failed) {
            (Poll::Pending, Some(error)) => Poll::Ready(Err(error)),
            (read, _) => read,
        }
    }

    /// Sends as much as the kernel accepts.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.session.output().is_empty() {
            match Pin::new(&mut *self.stream).poll_write(cx, self.session.output()) {
                Poll::Ready(Ok(bytes)) => self.session.sent(bytes),
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    fn protocol_error(&mut self, error: ProtocolError) -> StopReason {
        if error == ProtocolError::EmptyPart {
            // The server sends an endless reply. If the connection stays open and unread, the
            // server stops sending. If it were closed, the server would keep the read transaction
            // and a thread until its restart.
            std::mem::forget(std::mem::replace(
                &mut self.stream,
                Box::new(tokio::io::empty()),
            ));
        }
        self.connection_lost(Loss::Protocol(error))
    }

    fn connection_lost(&self, loss: Loss) -> StopReason {
        let loss = match loss {
            Loss::Closed | Loss::Io(_) => self.silence.loss().unwrap_or(loss),
            loss => loss,
        };
        StopReason::Broken(Error::lost(self.address.as_str(), loss))
    }
}

/// An exchange in progress. Dropping it abandons the exchange.
struct Call<'w> {
    link: &'w mut TokioLink,
    started: Instant,
    is_over: bool,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            let now = clock::now();
            if now.saturating_duration_since(self.started) >= MIN_SILENCE {
                self.link.report_silence(now);
            }
            self.link.abandon();
        }
    }
}

impl std::fmt::Debug for TokioLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokioLink")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}
