"""The paths of the shop."""

from django.urls import path

from . import views

urlpatterns = [
    path("items/<slug:name>", views.item),
    path("items/<slug:name>/orders/<slug:key>", views.order),
]
